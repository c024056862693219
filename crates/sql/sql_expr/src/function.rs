//! Turns a Rust function of one row into a node that loops over a batch.
//!
//! The types of its parameters ([`params`](crate::params)) and of its result
//! ([`output`](crate::output)) say which arguments a call must have. The loop charges the meter for
//! work and memory that are linear in the arguments. A function that needs more must charge that
//! itself.

use sql_types::{Column, EvalType, Meter, Result};

use crate::call::Call;
use crate::context::EvalContext;
use crate::expr::{Expr, Kernel, Node, Values};
use crate::output::Output;
use crate::params::{Binder, Param, Row};

/// With arguments of this size, even a linear function may take a whole time slice.
const LONG_CALL_BYTES: usize = 256 << 10;

/// A Rust function that implements an SQL function. `Signature` only tells the arities apart.
pub(crate) trait Function<Signature>: Copy + Send + Sync + 'static {
    /// Checks the arguments of a call, and returns its node.
    fn bind(self, call: Call) -> Result<Expr>;
}

/// Counts the strings, documents and vectors of a row as work.
fn charge_arguments(meter: &mut Meter, args: &[Values<'_>], position: usize) -> Result<()> {
    let mut bytes = 0;
    for values in args.iter().filter(|values| values.column.byte_count() > 0) {
        bytes += values.column.bytes(values.rows[position].into()).len();
    }

    if bytes >= LONG_CALL_BYTES {
        meter.begin_long_call()?;
    }
    meter.work(bytes + args.len())
}

/// Appends the result of `evaluate` for each row.
#[inline(always)]
fn for_each_row<R: Output>(
    cx: &mut EvalContext,
    args: &[Values<'_>],
    rows: usize,
    out: &mut Column,
    mut evaluate: impl FnMut(Row<'_>) -> Option<R>,
) -> Result<()> {
    let returns_bytes = matches!(R::TYPE, None | Some(EvalType::String | EvalType::Vector));
    let is_metered = returns_bytes || args.iter().any(|values| values.column.byte_count() > 0);
    let bytes_left = cx.meter.bytes_left;

    for position in 0..rows {
        if is_metered {
            charge_arguments(&mut cx.meter, args, position)?;
        }

        let row = Row {
            args,
            position,
            cx: Some(cx),
            out: Some(out.value_buffer()),
        };
        evaluate(row).append_to(out)?;

        // Of all that the function has reserved, only its results remain.
        if is_metered {
            cx.meter.bytes_left = bytes_left;
            cx.meter.reserve(out.byte_count())?;
        }
    }
    Ok(())
}

fn into_node(binder: Binder, returned: Option<EvalType>, kernel: Box<Kernel>) -> Result<Expr> {
    if binder.bound_args != binder.call.args.len() {
        return Err(binder.call.wrong_arguments());
    }

    let result_type = returned
        .or(binder.written_type)
        .expect("a function that returns `()` takes a buffer");
    Ok(binder.call.into_expr(result_type, Node::Function(kernel)))
}

/// Implements [`Function`] for one arity.
///
/// The first `Fn` bound lets the compiler infer the parameter types. The second lets the loop call
/// the function with values that borrow from a row.
macro_rules! function {
    ($($Param:ident $bound:ident),*) => {
        impl<F, R: Output, $($Param: Param),*> Function<fn($($Param),*) -> R> for F
        where
            F: Copy + Send + Sync + 'static,
            F: Fn($($Param),*) -> R + for<'a> Fn($($Param::Item<'a>),*) -> R,
        {
            #[allow(unused_mut, unused_variables, reason = "a function may have no parameters")]
            fn bind(self, call: Call) -> Result<Expr> {
                /// Selects one of the two `Fn` bounds.
                #[inline(always)]
                #[allow(clippy::too_many_arguments, reason = "they are those of the function")]
                fn invoke<R, $($Param),*>(f: impl Fn($($Param),*) -> R, $($bound: $Param),*) -> R {
                    f($($bound),*)
                }

                let mut binder = Binder {
                    call,
                    bound_args: 0,
                    written_type: None,
                };
                $(let mut $bound = $Param::bind(&mut binder)?;)*

                let kernel: Box<Kernel> = Box::new(move |cx, args, rows, out| {
                    for_each_row(cx, args, rows, out, |row| {
                        // The new binding shortens the row's lifetime to that of the bound state.
                        let mut row: Row<'_> = row;
                        Some(invoke(self, $($Param::read(&mut $bound, &mut row)?),*))
                    })
                });
                into_node(binder, R::TYPE, kernel)
            }
        }
    };
}

function!();
function!(A a);
function!(A a, B b);
function!(A a, B b, C c);
function!(A a, B b, C c, D d);
function!(A a, B b, C c, D d, E e);
function!(A a, B b, C c, D d, E e, G g);
function!(A a, B b, C c, D d, E e, G g, H h);
