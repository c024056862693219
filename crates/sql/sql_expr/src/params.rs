//! The parameter types of SQL functions. Each type says what it is bound to:
//!
//! | type | takes |
//! |---|---|
//! | `i128`; `i64` or `u64` | the next argument: an integer with its true value; only its bits |
//! | `f64`, `&Decimal`, `&[u8]`, `Time`, `Duration`, `JsonRef`, [`Vector`] | the next argument |
//! | `Value` | the next argument, of any type |
//! | `Option<T>` | the next argument, even if it is NULL |
//! | [`Omittable<T>`] | the next argument, if the call has one |
//! | [`Rest<T>`], [`RestPairs<A, B>`] | all further arguments |
//! | `&mut EvalContext` | the statement, with its warnings and its meter |
//! | `&FieldType`, `Collation` | the declared type of the result; its collation |
//! | `&T` or `&mut T` for a [`NodeState`] | what the call has prepared, often as `self` |
//! | `&mut Vec<u8>`, [`JsonOut`] | the buffer to which a string or a document is appended |
//!
//! If a plain argument is NULL, the result is NULL and the function is not called.

use std::marker::PhantomData;

use sql_types::json::JsonRef;
use sql_types::{Collation, Column, Decimal, Duration, EvalType, FieldType, Result, Time, Value};

use crate::call::Call;
use crate::context::EvalContext;
use crate::expr::Values;

/// Assigns the arguments of a call to the parameters of a function, from left to right.
pub(crate) struct Binder {
    pub(crate) call: Call,
    pub(crate) bound_args: usize,
    /// The type of what the function appends to its buffer, if it takes one.
    pub(crate) written_type: Option<EvalType>,
}

impl Binder {
    fn has_more(&self) -> bool {
        self.bound_args < self.call.args.len()
    }

    /// Checks the next argument, and returns its index.
    fn next_arg<T: Arg>(&mut self) -> Result<usize> {
        let index = self.bound_args;
        self.bound_args += 1;

        self.call.arg_type(index)?;
        if let Some(eval_type) = T::TYPE {
            self.call.require_arg(index, eval_type)?;
        }
        Ok(index)
    }
}

/// All that the parameters of a function can take for one row.
pub(crate) struct Row<'a> {
    pub(crate) args: &'a [Values<'a>],
    /// The position of the row among the selected ones.
    pub(crate) position: usize,
    pub(crate) cx: Option<&'a mut EvalContext>,
    pub(crate) out: Option<&'a mut Vec<u8>>,
}

/// The type of a parameter.
pub(crate) trait Param: 'static {
    /// The same type, borrowed from a row.
    type Item<'a>;
    /// What it remembers of the call, such as the index of its argument.
    type Bound: Send + 'static;

    fn bind(binder: &mut Binder) -> Result<Self::Bound>;

    /// Returns `None` if the result of the function is NULL.
    fn read<'a>(bound: &'a mut Self::Bound, row: &mut Row<'a>) -> Option<Self::Item<'a>>;
}

/// The Rust type of an SQL value.
pub(crate) trait Arg: 'static {
    type Item<'a>;
    /// `None` accepts every type.
    const TYPE: Option<EvalType>;

    fn read(column: &Column, row: usize) -> Self::Item<'_>;
}

#[inline(always)]
fn read_arg<'a, T: Arg>(values: &'a Values<'a>, position: usize) -> Option<T::Item<'a>> {
    let column = &*values.column;
    let row = usize::from(values.rows[position]);

    (!column.is_null(row)).then(|| T::read(column, row))
}

/// A vector in its stored form.
#[derive(Clone, Copy)]
pub(crate) struct Vector<'a>(pub(crate) &'a [u8]);

/// Makes a type an [`Arg`], and a [`Param`] that must not be NULL.
macro_rules! arg {
    ($type:ty as $item:ty, $eval_type:expr, |$column:ident, $row:ident| $read:expr) => {
        impl Arg for $type {
            type Item<'a> = $item;
            const TYPE: Option<EvalType> = $eval_type;

            #[inline(always)]
            fn read($column: &Column, $row: usize) -> Self::Item<'_> {
                $read
            }
        }

        impl Param for $type {
            type Item<'a> = $item;
            type Bound = usize;

            fn bind(binder: &mut Binder) -> Result<usize> {
                binder.next_arg::<Self>()
            }

            #[inline(always)]
            fn read<'a>(index: &'a mut usize, row: &mut Row<'a>) -> Option<$item> {
                read_arg::<Self>(&row.args[*index], row.position)
            }
        }
    };
}

arg! { i128 as i128, Some(EvalType::Int), |column, row| column.int(row) }
arg! { i64 as i64, Some(EvalType::Int), |column, row| column.word(row) as i64 }
arg! { u64 as u64, Some(EvalType::Int), |column, row| column.word(row) }
arg! { f64 as f64, Some(EvalType::Real), |column, row| f64::from_bits(column.word(row)) }
arg! { &'static Decimal as &'a Decimal, Some(EvalType::Decimal), |column, row| column.decimal(row) }
arg! { &'static [u8] as &'a [u8], Some(EvalType::String), |column, row| column.bytes(row) }
arg! { Time as Time, Some(EvalType::Time), |column, row| Time::from_bits(column.word(row)) }
arg! { Value<'static> as Value<'a>, None, |column, row| column.value(row) }
arg! {
    Duration as Duration, Some(EvalType::Duration),
    |column, row| Duration::from_nanos(column.word(row) as i64)
}
arg! {
    JsonRef<'static> as JsonRef<'a>, Some(EvalType::Json),
    |column, row| JsonRef::new(column.bytes(row))
}
arg! {
    Vector<'static> as Vector<'a>, Some(EvalType::Vector),
    |column, row| Vector(column.bytes(row))
}

impl<T: Arg> Param for Option<T> {
    type Item<'a> = Option<T::Item<'a>>;
    type Bound = usize;

    fn bind(binder: &mut Binder) -> Result<usize> {
        binder.next_arg::<T>()
    }

    #[inline(always)]
    fn read<'a>(index: &'a mut usize, row: &mut Row<'a>) -> Option<Self::Item<'a>> {
        Some(read_arg::<T>(&row.args[*index], row.position))
    }
}

/// An argument at the end that a call may omit.
pub(crate) struct Omittable<T>(pub(crate) Option<T>);

impl<T> Omittable<T> {
    pub(crate) fn or(self, default: T) -> T {
        self.0.unwrap_or(default)
    }
}

impl<P: Param> Param for Omittable<P> {
    type Item<'a> = Omittable<P::Item<'a>>;
    type Bound = Option<P::Bound>;

    fn bind(binder: &mut Binder) -> Result<Self::Bound> {
        binder.has_more().then(|| P::bind(binder)).transpose()
    }

    #[inline(always)]
    fn read<'a>(bound: &'a mut Self::Bound, row: &mut Row<'a>) -> Option<Self::Item<'a>> {
        match bound {
            Some(bound) => Some(Omittable(Some(P::read(bound, row)?))),
            None => Some(Omittable(None)),
        }
    }
}

/// Any number of arguments of one type. NULL is `None`.
pub(crate) struct Rest<'a, T> {
    args: &'a [Values<'a>],
    position: usize,
    of_type: PhantomData<T>,
}

impl<'a, T: Arg> Rest<'a, T> {
    pub(crate) fn len(&self) -> usize {
        self.args.len()
    }

    /// Returns `None` also for an index beyond the last argument.
    pub(crate) fn get(&self, index: usize) -> Option<T::Item<'a>> {
        read_arg::<T>(self.args.get(index)?, self.position)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Option<T::Item<'a>>> + Clone + use<'a, T> {
        let position = self.position;

        self.args
            .iter()
            .map(move |values| read_arg::<T>(values, position))
    }
}

impl<T: Arg> Param for Rest<'static, T> {
    type Item<'a> = Rest<'a, T>;
    /// The index of the first argument.
    type Bound = usize;

    fn bind(binder: &mut Binder) -> Result<usize> {
        let first = binder.bound_args;

        while binder.has_more() {
            binder.next_arg::<T>()?;
        }
        Ok(first)
    }

    #[inline(always)]
    fn read<'a>(first: &'a mut usize, row: &mut Row<'a>) -> Option<Rest<'a, T>> {
        Some(Rest {
            args: &row.args[*first..],
            position: row.position,
            of_type: PhantomData,
        })
    }
}

/// Any number of pairs of arguments, such as paths with their values. NULL is `None`.
pub(crate) struct RestPairs<'a, A, B> {
    args: &'a [Values<'a>],
    position: usize,
    of_types: PhantomData<(A, B)>,
}

/// One of [`RestPairs`].
type Pair<'a, A, B> = (Option<<A as Arg>::Item<'a>>, Option<<B as Arg>::Item<'a>>);

impl<'a, A: Arg, B: Arg> RestPairs<'a, A, B> {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Pair<'a, A, B>> + use<'a, A, B> {
        let position = self.position;
        let (pairs, _) = self.args.as_chunks();

        pairs
            .iter()
            .map(move |[a, b]| (read_arg::<A>(a, position), read_arg::<B>(b, position)))
    }
}

impl<A: Arg, B: Arg> Param for RestPairs<'static, A, B> {
    type Item<'a> = RestPairs<'a, A, B>;
    /// The index of the first argument.
    type Bound = usize;

    fn bind(binder: &mut Binder) -> Result<usize> {
        let first = binder.bound_args;

        while binder.has_more() {
            binder.next_arg::<A>()?;
            binder.next_arg::<B>()?;
        }
        Ok(first)
    }

    #[inline(always)]
    fn read<'a>(first: &'a mut usize, row: &mut Row<'a>) -> Option<RestPairs<'a, A, B>> {
        Some(RestPairs {
            args: &row.args[*first..],
            position: row.position,
            of_types: PhantomData,
        })
    }
}

impl Param for &'static mut EvalContext {
    type Item<'a> = &'a mut EvalContext;
    type Bound = ();

    fn bind(_: &mut Binder) -> Result<()> {
        Ok(())
    }

    #[inline(always)]
    fn read<'a>((): &'a mut (), row: &mut Row<'a>) -> Option<&'a mut EvalContext> {
        Some(row.cx.take().expect("a function takes one context"))
    }
}

impl Param for Collation {
    type Item<'a> = Collation;
    type Bound = Collation;

    fn bind(binder: &mut Binder) -> Result<Collation> {
        Ok(binder.call.field_type.collation)
    }

    #[inline(always)]
    fn read<'a>(collation: &'a mut Collation, _: &mut Row<'a>) -> Option<Collation> {
        Some(*collation)
    }
}

/// What a call prepares once, or keeps from row to row.
pub(crate) trait NodeState: Send + Sized + 'static {
    /// It may remove the constant arguments that it has absorbed.
    fn new(call: &mut Call) -> Result<Self>;
}

impl NodeState for FieldType {
    fn new(call: &mut Call) -> Result<FieldType> {
        Ok(call.field_type.clone())
    }
}

impl<T: NodeState> Param for &'static T {
    type Item<'a> = &'a T;
    type Bound = T;

    fn bind(binder: &mut Binder) -> Result<T> {
        T::new(&mut binder.call)
    }

    #[inline(always)]
    fn read<'a>(state: &'a mut T, _: &mut Row<'a>) -> Option<&'a T> {
        Some(state)
    }
}

impl<T: NodeState> Param for &'static mut T {
    type Item<'a> = &'a mut T;
    type Bound = T;

    fn bind(binder: &mut Binder) -> Result<T> {
        T::new(&mut binder.call)
    }

    #[inline(always)]
    fn read<'a>(state: &'a mut T, _: &mut Row<'a>) -> Option<&'a mut T> {
        Some(state)
    }
}

/// The buffer holds the results of earlier rows, so a function may only append to it. It must
/// append nothing if it returns NULL.
impl Param for &'static mut Vec<u8> {
    type Item<'a> = &'a mut Vec<u8>;
    type Bound = ();

    fn bind(binder: &mut Binder) -> Result<()> {
        binder.written_type = Some(EvalType::String);
        Ok(())
    }

    #[inline(always)]
    fn read<'a>((): &'a mut (), row: &mut Row<'a>) -> Option<&'a mut Vec<u8>> {
        Some(row.out.take().expect("a function takes one buffer"))
    }
}

/// Like `&mut Vec<u8>`, for a document in its binary form.
pub(crate) struct JsonOut<'a>(pub(crate) &'a mut Vec<u8>);

impl Param for JsonOut<'static> {
    type Item<'a> = JsonOut<'a>;
    type Bound = ();

    fn bind(binder: &mut Binder) -> Result<()> {
        binder.written_type = Some(EvalType::Json);
        Ok(())
    }

    #[inline(always)]
    fn read<'a>(bound: &'a mut (), row: &mut Row<'a>) -> Option<JsonOut<'a>> {
        <&mut Vec<u8>>::read(bound, row).map(JsonOut)
    }
}
