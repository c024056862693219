//! The result types of SQL functions. `None` is NULL, and `()` is what the function has appended to
//! its buffer.

use sql_types::{Column, Decimal, Duration, EvalType, Result, Time};

/// The result of a function.
pub(crate) trait Output: 'static {
    /// `None` if the function's buffer gives the type.
    const TYPE: Option<EvalType>;

    fn append_to(self, column: &mut Column) -> Result<()>;
}

/// A vector in its stored form.
pub(crate) struct OwnedVector(pub(crate) Vec<u8>);

macro_rules! output {
    ($type:ty, $eval_type:expr, |$value:pat_param, $column:ident| $append:expr) => {
        impl Output for $type {
            const TYPE: Option<EvalType> = $eval_type;

            #[inline(always)]
            fn append_to(self, $column: &mut Column) -> Result<()> {
                let $value = self;
                $append;
                Ok(())
            }
        }
    };
}

output! { (), None, |(), column| column.end_value() }
output! { bool, Some(EvalType::Int), |holds, column| column.push_word(holds.into()) }
output! { i64, Some(EvalType::Int), |integer, column| column.push_word(integer as u64) }
output! { u64, Some(EvalType::Int), |integer, column| column.push_word(integer) }
output! { usize, Some(EvalType::Int), |count, column| column.push_word(count as u64) }
output! { f64, Some(EvalType::Real), |real, column| column.push_word(real.to_bits()) }
output! { Decimal, Some(EvalType::Decimal), |decimal, column| column.push_decimal(decimal) }
output! { Time, Some(EvalType::Time), |time, column| column.push_word(time.bits()) }
output! { String, Some(EvalType::String), |text, column| column.push_bytes(text.as_bytes()) }
output! { &'static str, Some(EvalType::String), |text, column| column.push_bytes(text.as_bytes()) }
output! { OwnedVector, Some(EvalType::Vector), |vector, column| column.push_bytes(&vector.0) }
output! {
    Duration, Some(EvalType::Duration),
    |duration, column| column.push_word(duration.nanos() as u64)
}

impl<T: Output> Output for Option<T> {
    const TYPE: Option<EvalType> = T::TYPE;

    #[inline(always)]
    fn append_to(self, column: &mut Column) -> Result<()> {
        match self {
            Some(value) => value.append_to(column)?,
            None => column.push_null(),
        }
        Ok(())
    }
}

impl<T: Output> Output for Result<T> {
    const TYPE: Option<EvalType> = T::TYPE;

    #[inline(always)]
    fn append_to(self, column: &mut Column) -> Result<()> {
        self?.append_to(column)
    }
}
