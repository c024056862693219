//! The Rust types of the arguments and results of functions.

use sql_types::{Column, Decimal, Duration, EvalType, Json, Result, Time, Value};

/// Names the type of an argument, and reads it from a column.
pub(crate) trait Arg: Copy + 'static {
    type Item<'a>;
    /// `None` accepts every type.
    const TYPE: Option<EvalType>;

    fn read(column: &Column, row: usize) -> Self::Item<'_>;
}

/// The result of a function.
pub(crate) trait Output {
    /// `None` if the function has the declared type of its node.
    const TYPE: Option<EvalType>;

    fn append_to(self, to: &mut Column) -> Result<()>;
}

/// An integer as `i64`, whatever its signedness.
#[derive(Clone, Copy)]
pub(crate) struct Int;
/// An integer with its true value.
#[derive(Clone, Copy)]
pub(crate) struct Exact;
#[derive(Clone, Copy)]
pub(crate) struct Real;
#[derive(Clone, Copy)]
pub(crate) struct Dec;
#[derive(Clone, Copy)]
pub(crate) struct Str;
#[derive(Clone, Copy)]
pub(crate) struct Date;
#[derive(Clone, Copy)]
pub(crate) struct Dur;
/// A JSON document, or the error of decoding it.
#[derive(Clone, Copy)]
pub(crate) struct Doc;
#[derive(Clone, Copy)]
pub(crate) struct Vector;
#[derive(Clone, Copy)]
pub(crate) struct Any;

macro_rules! args {
    (|$column:ident, $row:ident| $($arg:ty: $eval_type:expr, $item:ty = $read:expr;)*) => {$(
        impl Arg for $arg {
            type Item<'a> = $item;
            const TYPE: Option<EvalType> = $eval_type;

            #[inline(always)]
            fn read($column: &Column, $row: usize) -> Self::Item<'_> {
                $read
            }
        }
    )*};
}

args! { |column, row|
    Int: Some(EvalType::Int), i64 = column.word(row) as i64;
    Exact: Some(EvalType::Int), i128 = column.int(row);
    Real: Some(EvalType::Real), f64 = f64::from_bits(column.word(row));
    Dec: Some(EvalType::Decimal), &'a Decimal = column.decimal(row);
    Str: Some(EvalType::String), &'a [u8] = column.bytes(row);
    Date: Some(EvalType::Time), Time = Time::from_bits(column.word(row));
    Dur: Some(EvalType::Duration), Duration = Duration::from_nanos(column.word(row) as i64);
    Doc: Some(EvalType::Json), Result<Json> = Json::decode(column.bytes(row));
    Vector: Some(EvalType::Vector), &'a [u8] = column.bytes(row);
    Any: None, Value<'a> = column.value(row);
}

macro_rules! outputs {
    (|$it:ident, $to:ident| $($output:ty: $eval_type:expr => $push:expr;)*) => {$(
        impl Output for $output {
            const TYPE: Option<EvalType> = $eval_type;

            #[inline(always)]
            fn append_to(self, $to: &mut Column) -> Result<()> {
                let $it = self;
                $push;
                Ok(())
            }
        }
    )*};
}

outputs! { |it, to|
    bool: Some(EvalType::Int) => to.push_word(it.into());
    i64: Some(EvalType::Int) => to.push_word(it as u64);
    usize: Some(EvalType::Int) => to.push_word(it as u64);
    f64: Some(EvalType::Real) => to.push_word(it.to_bits());
    Decimal: Some(EvalType::Decimal) => to.push_decimal(it);
    Vec<u8>: Some(EvalType::String) => to.push_bytes(&it);
    String: Some(EvalType::String) => to.push_bytes(it.as_bytes());
    &'static str: Some(EvalType::String) => to.push_bytes(it.as_bytes());
    Time: Some(EvalType::Time) => to.push_word(it.bits());
    Duration: Some(EvalType::Duration) => to.push_word(it.nanos() as u64);
    Json: Some(EvalType::Json) => to.push_bytes(&it.encode()?);
    Value<'static>: None => to.push(&it);
}

impl<T: Output> Output for Option<T> {
    const TYPE: Option<EvalType> = T::TYPE;

    #[inline(always)]
    fn append_to(self, to: &mut Column) -> Result<()> {
        match self {
            Some(it) => it.append_to(to)?,
            None => to.push_null(),
        }
        Ok(())
    }
}
