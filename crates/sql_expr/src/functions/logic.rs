//! Logical operators, tests for truth and NULL, and bit operators.

use sql_types::Result;
use tipb::ScalarFuncSig as Sig;

use crate::call::Call;
use crate::expr::{Expr, Node, is_true};
use crate::lazy::Lazy;
use crate::types::{Any, Arg as _, Int};

pub(super) fn build(call: Call) -> Result<Expr> {
    let chain = |call: Call, lazy| {
        call.takes(2.., &[], &[Int::TYPE])?
            .into_expr(Int::TYPE, Node::Lazy(lazy))
    };
    let bitwise = |call: Call, f: fn(u64, u64) -> u64| {
        call.binary((Int, Int), move |_, a, b| Ok(f(a as u64, b as u64) as i64))
    };
    match call.sig {
        Sig::LogicalAnd => chain(call, Lazy::And),
        Sig::LogicalOr => chain(call, Lazy::Or),
        Sig::LogicalXor => bitwise(call, |a, b| ((a != 0) != (b != 0)).into()),
        Sig::UnaryNotInt | Sig::IntIsFalseWithNull => call.map(Int, |it| it == 0),
        Sig::UnaryNotReal | Sig::UnaryNotDecimal | Sig::UnaryNotJSON => truth(call, false, None),
        Sig::RealIsFalseWithNull | Sig::DecimalIsFalseWithNull => truth(call, false, None),
        Sig::IntIsTrueWithNull | Sig::RealIsTrueWithNull | Sig::DecimalIsTrueWithNull => {
            truth(call, true, None)
        }
        Sig::IntIsTrue | Sig::RealIsTrue | Sig::DecimalIsTrue => truth(call, true, Some(false)),
        Sig::IntIsFalse | Sig::RealIsFalse | Sig::DecimalIsFalse => truth(call, false, Some(false)),
        Sig::IntIsNull
        | Sig::RealIsNull
        | Sig::DecimalIsNull
        | Sig::StringIsNull
        | Sig::TimeIsNull
        | Sig::DurationIsNull
        | Sig::VectorFloat32IsNull => call
            .takes(1.., &[Any::TYPE], &[])?
            .nullable(|_, row| Ok(row.get(0, Any).is_none())),
        Sig::BitAndSig => bitwise(call, |a, b| a & b),
        Sig::BitOrSig => bitwise(call, |a, b| a | b),
        Sig::BitXorSig => bitwise(call, |a, b| a ^ b),
        Sig::BitNegSig => call.map(Int, |it| !it),
        Sig::LeftShift => bitwise(call, |it, count| it.unbounded_shl(count.min(64) as u32)),
        Sig::RightShift => bitwise(call, |it, count| it.unbounded_shr(count.min(64) as u32)),
        _ => super::arithmetic::build(call),
    }
}

/// Tests whether the argument has the truth value `wanted`.
fn truth(call: Call, wanted: bool, for_null: Option<bool>) -> Result<Expr> {
    call.takes(1.., &[Any::TYPE], &[])?
        .nullable(move |cx, row| match row.get(0, Any) {
            Some(value) => Ok(Some(is_true(cx, &value)? == wanted)),
            None => Ok(for_null),
        })
}
