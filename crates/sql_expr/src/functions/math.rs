//! The mathematical functions. A transcendental result may differ from TiDB's in its last bits.

use std::f64::consts::PI;

use sql_types::decimal::{Rounding, split_sign};
use sql_types::{Context, Decimal, Error, Result, code};
use tipb::ScalarFuncSig as Sig;

use crate::call::Call;
use crate::expr::Expr;
use crate::types::{Arg as _, Dec, Exact, Int, Real, Str};

fn finite(result: f64, name: &str, arg: f64) -> Result<f64> {
    match result.is_finite() {
        true => Ok(result),
        false => Err(Error::out_of_range("DOUBLE", format!("{name}({arg})"))),
    }
}

fn logarithm(cx: &mut Context, result: f64) -> Result<Option<f64>> {
    if !result.is_finite() {
        cx.warn(Error::sql(
            code::INVALID_LOGARITHM,
            "Invalid argument for logarithm",
        ));
    }
    Ok(result.is_finite().then_some(result))
}

fn round_to_int(call: Call, rounding: Rounding) -> Result<Expr> {
    call.unary(Dec, move |_, it| {
        i64::try_from(it.to_units(0, rounding)).map_err(|_| Error::out_of_range("BIGINT", it))
    })
}

/// Returns the first number of MySQL's generator.
fn first_random(seed: i64) -> f64 {
    const MODULUS: u64 = (1 << 30) - 1;
    let a = u64::from((seed as u32).wrapping_mul(65_537).wrapping_add(55_555_555));
    let b = u64::from((seed as u32).wrapping_mul(268_435_457));
    ((3 * a + b) % MODULUS) as f64 / MODULUS as f64
}

/// Converts between number bases. A negative base means a signed number.
fn conv(text: &[u8], from: i64, to: i64) -> Result<Option<String>> {
    let (from_base, to_base, mut text) =
        (from.unsigned_abs(), to.unsigned_abs(), text.trim_ascii());
    if !(2..=36).contains(&from_base) || !(2..=36).contains(&to_base) {
        return Ok(None);
    }
    let is_negative = split_sign(&mut text);
    let mut digits = text
        .iter()
        .map_while(|it| char::from(*it).to_digit(from_base as u32));
    let parsed = digits.try_fold(0_u64, |sum, it| {
        sum.checked_mul(from_base)?.checked_add(it.into())
    });
    let mut bits =
        parsed.ok_or_else(|| Error::out_of_range("BIGINT UNSIGNED", text.escape_ascii()))?;
    if from < 0 {
        bits = bits.min(i64::MAX as u64 + u64::from(is_negative));
    }
    let bits = if is_negative {
        bits.wrapping_neg()
    } else {
        bits
    };
    let (sign, magnitude) = if to < 0 && (bits as i64) < 0 {
        ("-", bits.wrapping_neg())
    } else {
        ("", bits)
    };
    let places = (0..=magnitude.max(1).ilog(to_base))
        .rev()
        .map(|it| magnitude / to_base.pow(it) % to_base);
    let digits = String::from_iter(places.filter_map(|it| char::from_digit(it as u32, 36)));
    Ok(Some(format!("{sign}{}", digits.to_uppercase())))
}

pub(super) fn build(call: Call) -> Result<Expr> {
    let real = |call: Call, f: fn(f64) -> f64| {
        call.unary(Real, move |_, it| Ok(Some(f(it)).filter(|it| !it.is_nan())))
    };
    let log = |call: Call, f: fn(f64) -> f64| call.unary(Real, move |cx, it| logarithm(cx, f(it)));
    match call.sig {
        Sig::AbsUInt | Sig::CeilIntToInt | Sig::FloorIntToInt | Sig::RoundInt => {
            call.map(Int, |it| it)
        }
        Sig::AbsInt => call.unary(Int, |_, it| {
            it.checked_abs()
                .ok_or_else(|| Error::out_of_range("BIGINT", format!("abs({it})")))
        }),
        Sig::AbsReal => real(call, f64::abs),
        Sig::AbsDecimal => call.map(Dec, |it| it.negated().max(it.clone())),
        Sig::CeilIntToDec | Sig::FloorIntToDec => call.map(Exact, |it| Decimal::new(it, 0)),
        Sig::CeilDecToInt => round_to_int(call, Rounding::Ceiling),
        Sig::FloorDecToInt => round_to_int(call, Rounding::Floor),
        Sig::CeilDecToDec => call.map(Dec, |it| it.round(0, Rounding::Ceiling)),
        Sig::FloorDecToDec => call.map(Dec, |it| it.round(0, Rounding::Floor)),
        Sig::RoundDec => call.map(Dec, |it| it.round(0, Rounding::Nearest)),
        Sig::CeilReal => real(call, f64::ceil),
        Sig::FloorReal => real(call, f64::floor),
        Sig::RoundReal => real(call, f64::round_ties_even),
        Sig::Log1Arg => log(call, f64::ln),
        Sig::Log2 => log(call, f64::log2),
        Sig::Log10 => log(call, f64::log10),
        Sig::Log2Args => call.binary((Real, Real), |cx, base, it| {
            logarithm(
                cx,
                if base > 0.0 {
                    it.ln() / base.ln()
                } else {
                    f64::NAN
                },
            )
        }),
        Sig::Pow => call.binary((Real, Real), |_, a, b| finite(a.powf(b), "pow", a)),
        Sig::Exp => call.unary(Real, |_, it| finite(it.exp(), "exp", it)),
        Sig::Sqrt => real(call, f64::sqrt),
        Sig::Sin => real(call, f64::sin),
        Sig::Cos => real(call, f64::cos),
        Sig::Cot => call.unary(Real, |_, it| finite(1.0 / it.tan(), "cot", it)),
        Sig::Asin => real(call, f64::asin),
        Sig::Acos => real(call, f64::acos),
        Sig::Atan1Arg => real(call, f64::atan),
        Sig::Atan2Args => call.binary((Real, Real), |_, y, x| Ok(y.atan2(x))),
        Sig::Degrees => call.unary(Real, |_, it| finite(it * 180.0 / PI, "degrees", it)),
        Sig::Radians => real(call, f64::to_radians),
        Sig::PI => call.takes(0.., &[], &[])?.nullable(|_, _| Ok(PI)),
        Sig::Sign => call.map(Real, |it| i64::from(it > 0.0) - i64::from(it < 0.0)),
        Sig::RandWithSeedFirstGen => call
            .takes(1.., &[Int::TYPE], &[])?
            .nullable(|_, row| Ok(first_random(row.get(0, Int).unwrap_or(0)))),
        Sig::Conv => call.ternary((Str, Int, Int), |_, text, from, to| conv(text, from, to)),
        _ => super::string::build(call),
    }
}
