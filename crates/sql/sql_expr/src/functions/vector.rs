//! The vector functions. Sums run in single precision and in index order, as in TiDB.

use sql_types::{Error, FieldType, Result, code, push_display, real_text, vector_elements};

use crate::output::OwnedVector;
use crate::params::Vector;

pub(crate) fn as_text(vector: Vector<'_>, out: &mut Vec<u8>) {
    out.push(b'[');

    for (index, element) in vector_elements(vector.0).enumerate() {
        if index > 0 {
            out.push(b',');
        }
        push_display(out, real_text(element));
    }

    out.push(b']');
}

pub(crate) fn dimensions(vector: Vector<'_>) -> usize {
    vector_elements(vector.0).len()
}

/// A cast to a vector type, which may fix the dimensions.
pub(crate) fn check_dimensions(result: &FieldType, vector: Vector<'_>) -> Result<OwnedVector> {
    let found = dimensions(vector);

    match result.length {
        Some(wanted) if found != wanted => Err(Error::sql(
            code::UNKNOWN,
            format!("vector has {found} dimensions, does not fit VECTOR({wanted})"),
        )),
        _ => Ok(OwnedVector(vector.0.to_vec())),
    }
}

/// Only this sum runs in double precision.
pub(crate) fn l2_norm(vector: Vector<'_>) -> f64 {
    let elements = vector_elements(vector.0).map(f64::from);

    elements
        .fold(0.0, |sum, element| sum + element * element)
        .sqrt()
}

/// Adds up a term for each pair of elements.
fn sum(a: Vector<'_>, b: Vector<'_>, term: impl Fn(f32, f32) -> f32) -> Result<f64> {
    if dimensions(a) != dimensions(b) {
        let message = format!(
            "vectors have different dimensions: {} and {}",
            dimensions(a),
            dimensions(b)
        );
        return Err(Error::sql(code::UNKNOWN, message));
    }

    let pairs = vector_elements(a.0).zip(vector_elements(b.0));
    Ok(pairs.fold(0.0, |sum, (a, b)| sum + term(a, b)).into())
}

fn inner_product(a: Vector<'_>, b: Vector<'_>) -> Result<f64> {
    sum(a, b, |a, b| a * b)
}

/// NaN becomes NULL, such as the cosine distance from a vector of zeros.
fn defined(distance: f64) -> Result<Option<f64>> {
    Ok((!distance.is_nan()).then_some(distance))
}

pub(crate) fn l1_distance(a: Vector<'_>, b: Vector<'_>) -> Result<Option<f64>> {
    defined(sum(a, b, |a, b| (a - b).abs())?)
}

pub(crate) fn l2_distance(a: Vector<'_>, b: Vector<'_>) -> Result<Option<f64>> {
    defined(sum(a, b, |a, b| (a - b) * (a - b))?.sqrt())
}

pub(crate) fn negative_inner_product(a: Vector<'_>, b: Vector<'_>) -> Result<Option<f64>> {
    defined(-inner_product(a, b)?)
}

pub(crate) fn cosine_distance(a: Vector<'_>, b: Vector<'_>) -> Result<Option<f64>> {
    let lengths = (inner_product(a, a)? * inner_product(b, b)?).sqrt();
    let cosine = inner_product(a, b)? / lengths;

    defined(1.0 - cosine.clamp(-1.0, 1.0))
}
