//! Finds the function of a signature.
//!
//! Each module builds its own signatures, and passes the others on to the next one in the order
//! `logic`, `arithmetic`, `math`, `string`, `pattern`, `time`, `json`, `vector`, `digest`.

mod arithmetic;
mod cast;
mod compare;
mod date_arithmetic;
mod digest;
mod families;
mod json;
mod like;
mod logic;
mod math;
mod number_cast;
mod pattern;
mod string;
mod time;
mod vector;

pub(crate) use cast::cast;
use families::Family;
pub(crate) use number_cast::read_as_real;
use sql_types::{EvalType, Result};
use tipb::ScalarFuncSig as Sig;

use crate::call::Call;
use crate::expr::{Expr, Node};
use crate::lazy::Lazy;
use crate::types::Date;

/// The encoded `InUnionMetadata` of a cast in a UNION.
const IN_UNION: &[u8] = &[8, 1];

pub(crate) fn build(call: Call, metadata: &[u8]) -> Result<Expr> {
    match families::family_of(call.sig) {
        Some((Family::Compare(results), operands)) => compare::comparison(call, operands, results),
        Some((Family::NullSafeEqual, operands)) => compare::null_safe_equal(call, operands),
        Some((Family::In, operands)) => compare::is_in(call, operands),
        Some((Family::Coalesce, _)) if call.sig == Sig::CoalesceTime => {
            let (sig, field_type) = (Sig::IfNullTime, call.field_type.clone());
            let (fsp, args) = (
                field_type.fsp(),
                vec![build(Call { sig, ..call }, metadata)?],
            );
            Call {
                sig,
                field_type,
                args,
            }
            .unary(Date, move |_, it| Ok(it.with_type(it.kind(), fsp)))
        }
        Some((Family::Coalesce, result)) => call
            .takes(1.., &[], &[Some(result)])?
            .into_expr(Some(result), Node::Lazy(Lazy::Coalesce)),
        Some((Family::Case, result)) => {
            let mut types = [Some(EvalType::Int), Some(result)].repeat(call.args.len() / 2);
            types.push(Some(result));
            call.takes(1.., &types, &[])?
                .into_expr(Some(result), Node::Lazy(Lazy::Case))
        }
        None if families::CASTS.contains(&call.sig) => cast(call, metadata == IN_UNION),
        None if families::DATE_ADDITIONS.contains(&call.sig) => date_arithmetic::build(call, 1),
        None if families::DATE_SUBTRACTIONS.contains(&call.sig) => date_arithmetic::build(call, -1),
        None => logic::build(call),
    }
}
