//! The arithmetic operators. An overflow is an error in every SQL mode.

use std::fmt::Display;

use sql_types::decimal::Rounding;
use sql_types::field_type::flag;
use sql_types::{Context, Decimal, Error, Result};
use tipb::ScalarFuncSig as Sig;

use crate::call::Call;
use crate::expr::Expr;
use crate::types::{Dec, Exact, Int, Real};

/// The operands and the operator, for an error message.
type Operation<T> = (T, &'static str, T);

#[cold]
fn overflow(name: &str, (a, operator, b): Operation<impl Display>) -> Error {
    Error::out_of_range(name, format!("({a} {operator} {b})"))
}

#[inline(always)]
fn integer(result: i128, is_unsigned: bool, operation: Operation<impl Display>) -> Result<i64> {
    match is_unsigned {
        true if u64::try_from(result).is_ok() => Ok(result as i64),
        true => Err(overflow("BIGINT UNSIGNED", operation)),
        false => result.try_into().map_err(|_| overflow("BIGINT", operation)),
    }
}

#[inline(always)]
fn real(result: f64, operation: Operation<f64>) -> Result<f64> {
    if result.is_finite() {
        Ok(result)
    } else {
        Err(overflow("DOUBLE", operation))
    }
}

#[inline(always)]
fn decimal(result: Option<Decimal>, operation: Operation<&Decimal>) -> Result<Decimal> {
    result.ok_or_else(|| overflow("DECIMAL", operation))
}

fn quotient(cx: &mut Context, a: &Decimal, b: &Decimal) -> Result<Option<Decimal>> {
    if b.is_zero() {
        return cx.divide_by_zero();
    }
    let result = decimal(a.checked_div(b, cx.div_precision_increment), (a, "/", b))?;
    if a.is_quotient_truncated(b, cx.div_precision_increment) {
        cx.tolerate(Error::truncated("DECIMAL", result.to_string()), ())?;
    }
    Ok(Some(result))
}

pub(super) fn build(call: Call) -> Result<Expr> {
    let unsigned = call.args.iter().any(|it| it.field_type.has(flag::UNSIGNED));
    let (ints, reals, decimals) = ((Exact, Exact), (Real, Real), (Dec, Dec));
    let (scale, has_unsigned_result) = (
        call.field_type.scale.unwrap_or(0),
        call.field_type.has(flag::UNSIGNED),
    );
    match call.sig {
        Sig::PlusInt => call.binary(ints, move |_, a, b| integer(a + b, unsigned, (a, "+", b))),
        // Under NO_UNSIGNED_SUBTRACTION the result is signed.
        Sig::MinusInt => call.binary(ints, move |_, a, b| {
            // TiDB misses this one overflow.
            if a == 0 && b == i128::from(i64::MIN) && !unsigned {
                return Ok(i64::MIN);
            }
            integer(a - b, has_unsigned_result, (a, "-", b))
        }),
        Sig::MultiplyInt => call.binary((Int, Int), |_, a, b| {
            integer(i128::from(a) * i128::from(b), false, (a, "*", b))
        }),
        Sig::MultiplyIntUnsigned => call.binary(ints, |_, a, b| {
            integer(
                i128::from(a as u64).saturating_mul((b as u64).into()),
                true,
                (a, "*", b),
            )
        }),
        Sig::IntDivideInt => call.binary(ints, move |cx, a, b| match b {
            0 => cx.divide_by_zero(),
            _ => integer(a / b, unsigned, (a, "DIV", b)).map(Some),
        }),
        Sig::ModIntSignedSigned
        | Sig::ModIntSignedUnsigned
        | Sig::ModIntUnsignedSigned
        | Sig::ModIntUnsignedUnsigned => call.binary(ints, |cx, a, b| match b {
            0 => cx.divide_by_zero(),
            _ => Ok(Some((a % b) as i64)),
        }),
        Sig::UnaryMinusInt => call.unary(Exact, |_, it| integer(-it, false, (0, "-", it))),
        Sig::PlusReal => call.binary(reals, |_, a, b| real(a + b, (a, "+", b))),
        Sig::MinusReal => call.binary(reals, |_, a, b| real(a - b, (a, "-", b))),
        Sig::MultiplyReal => call.binary(reals, |_, a, b| real(a * b, (a, "*", b))),
        Sig::DivideReal => call.binary(reals, |cx, a, b| match b {
            0.0 => cx.divide_by_zero(),
            _ => real(a / b, (a, "/", b)).map(Some),
        }),
        Sig::ModReal => call.binary(reals, |cx, a, b| match b {
            0.0 => cx.divide_by_zero(),
            _ => Ok(Some(a % b)),
        }),
        Sig::UnaryMinusReal => call.map(Real, |it| -it),
        Sig::PlusDecimal => call.binary(decimals, |_, a, b| decimal(a.checked_add(b), (a, "+", b))),
        Sig::MinusDecimal => {
            call.binary(decimals, |_, a, b| decimal(a.checked_sub(b), (a, "-", b)))
        }
        Sig::MultiplyDecimal => {
            call.binary(decimals, |_, a, b| decimal(a.checked_mul(b), (a, "*", b)))
        }
        Sig::DivideDecimal => call.binary(decimals, move |cx, a, b| {
            Ok(quotient(cx, a, b)?.map(|it| match it.scale() < scale {
                true => it.round(scale, Rounding::Nearest),
                false => it,
            }))
        }),
        Sig::IntDivideDecimal => call.binary(decimals, move |cx, a, b| {
            let whole = quotient(cx, a, b)?.map(|it| it.to_units(0, Rounding::Truncate));
            whole
                .map(|it| integer(it, unsigned, (a, "DIV", b)))
                .transpose()
        }),
        Sig::ModDecimal => call.binary(decimals, |cx, a, b| match a.checked_rem(b) {
            None => cx.divide_by_zero(),
            rest => Ok(rest),
        }),
        Sig::UnaryMinusDecimal => call.map(Dec, |it| it.negated()),
        _ => super::math::build(call),
    }
}
