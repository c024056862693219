//! Turns literals into values, and values and TiDB's result cells into literals.

use runtime::{Rng, VirtualClock};
use sql_types::decimal::Rounding;
use sql_types::field_type::tp;
use sql_types::json::JsonRef;
use sql_types::{
    Context, Decimal, Duration, EvalType, FieldType, Meter, Time, Value, json, vector_elements,
};

use crate::tokens::{Literal, quote};

/// The flags that TiDB sends for a `SELECT` in its default SQL mode.
pub(crate) const SELECT_FLAGS: u64 = 0b1_1110_0010;

fn stored_vector(text: &str) -> Vec<u8> {
    let elements = text.split(['[', ',', ']']).filter(|part| !part.is_empty());
    let elements = Vec::from_iter(elements.map(|element| element.parse::<f32>().unwrap()));

    let mut stored = (elements.len() as u32).to_le_bytes().to_vec();
    stored.extend(elements.iter().flat_map(|element| element.to_le_bytes()));
    stored
}

/// Returns what a column of this type holds after the literal is inserted.
pub(crate) fn value_of(literal: &Literal, field_type: &FieldType) -> Value<'static> {
    if *literal == Literal::Null {
        return Value::Null;
    }

    let bytes = literal.bytes();
    let text = String::from_utf8_lossy(bytes);
    let mut cx = Context::new(VirtualClock::new().clock(), Rng::from_seed(0));
    cx.flags = SELECT_FLAGS;

    match field_type.eval_type {
        EvalType::Int => Value::Int(text.parse().expect(&text)),
        EvalType::Real => Value::Real(text.parse().expect(&text)),
        EvalType::Decimal => {
            let (decimal, _) = Decimal::parse(bytes);
            Value::Decimal(with_scale_of(decimal, field_type))
        }
        EvalType::String => Value::String(bytes.to_vec().into()),
        EvalType::Time => {
            let time = Time::parse(&mut cx, bytes, field_type.time_kind(), field_type.fsp());
            Value::Time(time.expect(&text))
        }
        EvalType::Duration => Value::Duration(duration_of(&text)),
        EvalType::Json => {
            let mut document = Vec::new();
            json::parse(bytes, &mut Meter::new(usize::MAX), &mut document).expect(&text);
            Value::Json(document.into())
        }
        EvalType::Vector => Value::Vector(stored_vector(&text).into()),
    }
}

/// Reads `[-]H:M:S[.F]`.
fn duration_of(text: &str) -> Duration {
    let fields = text.trim_start_matches('-').split(':');
    let seconds = fields.fold(0.0, |sum, field| sum * 60.0 + field.parse::<f64>().unwrap());

    let micros = (seconds * 1e6).round() as i64;
    Duration::from_micros(if text.starts_with('-') {
        -micros
    } else {
        micros
    })
}

fn with_scale_of(decimal: Decimal, field_type: &FieldType) -> Decimal {
    match field_type.scale {
        Some(scale) => decimal.round(scale, Rounding::Nearest),
        None => decimal,
    }
}

/// Writes the text that TiDB sends to a client for a value of this type as a literal.
pub fn print_cell(cell: Option<&[u8]>, field_type: &FieldType) -> String {
    let Some(cell) = cell else {
        return "null".to_owned();
    };
    let text = String::from_utf8_lossy(cell);

    match field_type.eval_type {
        EvalType::Int if field_type.is_hybrid() => quote(cell),
        EvalType::Int | EvalType::Decimal => text.into_owned(),
        // TiDB and Rust begin to write an exponent at different sizes.
        EvalType::Real => format!("{:?}", text.parse::<f64>().expect(&text)),
        _ => quote(cell),
    }
}

/// Writes a value as [`print_cell`] writes the text that TiDB would send for it.
pub(crate) fn print_value(value: &Value<'_>, field_type: &FieldType) -> String {
    let cell = match value {
        Value::Null => return print_cell(None, field_type),
        Value::Int(number) if field_type.is_hybrid() => field_type.hybrid_text(*number as u64),
        Value::Int(integer) => integer.to_string().into(),
        Value::Real(real) if field_type.tp == tp::FLOAT => (*real as f32).to_string().into(),
        Value::Real(real) => real.to_string().into(),
        Value::Decimal(decimal) => with_scale_of(decimal.clone(), field_type)
            .to_string()
            .into(),
        Value::String(text) => text.to_vec(),
        Value::Time(time) => time.to_string().into(),
        Value::Duration(duration) => duration.text(field_type.fsp()).into(),
        Value::Json(document) => {
            let mut text = Vec::new();
            json::print(
                JsonRef::new(document),
                &mut Meter::new(usize::MAX),
                &mut text,
            )
            .unwrap();
            text
        }
        Value::Vector(stored) => {
            let elements = vector_elements(stored).map(|element| element.to_string());
            format!("[{}]", Vec::from_iter(elements).join(",")).into()
        }
    };

    print_cell(Some(&cell), field_type)
}
