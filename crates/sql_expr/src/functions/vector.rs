//! The vector functions. Sums run in single precision and in index order, as in TiDB.

use sql_types::{Error, Result, code, real_text, vector_elements};
use tipb::ScalarFuncSig as Sig;

use crate::call::Call;
use crate::expr::Expr;
use crate::types::Vector;

pub(super) fn text(vector: &[u8]) -> String {
    format!(
        "[{}]",
        Vec::from_iter(vector_elements(vector).map(real_text)).join(",")
    )
}

fn sum(a: &[u8], b: &[u8], term: impl Fn(f32, f32) -> f32) -> f64 {
    vector_elements(a)
        .zip(vector_elements(b))
        .fold(0.0, |sum, (a, b)| sum + term(a, b))
        .into()
}

fn dot(a: &[u8], b: &[u8]) -> f64 {
    sum(a, b, |a, b| a * b)
}

fn distance(call: Call, f: fn(&[u8], &[u8]) -> f64) -> Result<Expr> {
    call.binary((Vector, Vector), move |_, a, b| {
        match [a, b].map(|it| vector_elements(it).len()) {
            [m, n] if m == n => Ok(Some(f(a, b)).filter(|it| !it.is_nan())),
            [m, n] => Err(Error::sql(
                code::UNKNOWN,
                format!("vectors have different dimensions: {m} and {n}"),
            )),
        }
    })
}

pub(super) fn build(call: Call) -> Result<Expr> {
    match call.sig {
        Sig::VecAsTextSig => call.unary(Vector, |_, it| Ok(text(it))),
        Sig::VecDimsSig => call.map(Vector, |it| vector_elements(it).len()),
        Sig::VecL2NormSig => call.map(Vector, |it| {
            vector_elements(it)
                .map(f64::from)
                .fold(0.0, |sum, it| sum + it * it)
                .sqrt()
        }),
        Sig::VecL1DistanceSig => distance(call, |a, b| sum(a, b, |a, b| (a - b).abs())),
        Sig::VecL2DistanceSig => distance(call, |a, b| sum(a, b, |a, b| (a - b) * (a - b)).sqrt()),
        Sig::VecNegativeInnerProductSig => distance(call, |a, b| -dot(a, b)),
        Sig::VecCosineDistanceSig => distance(call, |a, b| {
            1.0 - (dot(a, b) / (dot(a, a) * dot(b, b)).sqrt()).clamp(-1.0, 1.0)
        }),
        _ => super::digest::build(call),
    }
}
