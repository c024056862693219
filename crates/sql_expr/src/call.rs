//! The adapters that turn a function of one row into a node that loops over a batch.
//!
//! All but [`Call::nullable`] return NULL for a row with a NULL argument, without calling the
//! function.

use std::ops::RangeBounds;

use sql_types::{Column, Context, Error, EvalType, FieldType, Result};
use tipb::ScalarFuncSig as Sig;

use crate::build::represented_as;
use crate::expr::{Expr, Kernel, Node, Values};
use crate::types::{Arg, Output};

/// A function node whose arguments are not checked yet.
pub(crate) struct Call {
    pub(crate) sig: Sig,
    pub(crate) field_type: FieldType,
    pub(crate) args: Vec<Expr>,
}

/// The arguments of a function for one row.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    args: &'a [Values<'a>],
    position: usize,
}

impl<'a> Row<'a> {
    pub(crate) fn len(self) -> usize {
        self.args.len()
    }

    /// Returns an argument, or `None` if it is NULL or absent.
    #[inline]
    pub(crate) fn get<A: Arg>(self, number: usize, _: A) -> Option<A::Item<'a>> {
        let values = self.args.get(number)?;
        let row = values.rows[self.position].into();
        (!values.column.is_null(row)).then(|| A::read(&values.column, row))
    }

    /// Returns an argument that is not NULL.
    #[inline]
    pub(crate) fn at<A: Arg>(self, number: usize, _: A) -> A::Item<'a> {
        A::read(
            &self.args[number].column,
            self.args[number].rows[self.position].into(),
        )
    }

    /// Returns the arguments from `first` on.
    pub(crate) fn rest<A: Arg>(
        self,
        first: usize,
        arg: A,
    ) -> impl Iterator<Item = Option<A::Item<'a>>> + Clone {
        (first..self.len()).map(move |number| self.get(number, arg))
    }

    pub(crate) fn has_null(self) -> bool {
        self.args
            .iter()
            .any(|it| it.column.is_null(it.rows[self.position].into()))
    }
}

#[inline(always)]
fn emit<R: Output>(cx: &Context, result: R, out: &mut Column) -> Result<()> {
    result.append_to(out)?;
    match R::TYPE {
        None | Some(EvalType::String | EvalType::Json) => cx.check_size(out.byte_count()),
        _ => Ok(()),
    }
}

impl Call {
    pub(crate) fn wrong_arguments(&self) -> Error {
        Error::plan(format!(
            "{:?} does not take these {} arguments",
            self.sig,
            self.args.len()
        ))
    }

    pub(crate) fn arg_type(&self, number: usize) -> Result<FieldType> {
        Ok(self
            .args
            .get(number)
            .ok_or_else(|| self.wrong_arguments())?
            .field_type
            .clone())
    }

    /// Checks the number of arguments, and their types: `first`, then `repeated` in whole turns.
    pub(crate) fn takes(
        self,
        count: impl RangeBounds<usize>,
        first: &[Option<EvalType>],
        repeated: &[Option<EvalType>],
    ) -> Result<Call> {
        match count.contains(&self.args.len()) {
            true => self.check_types(first, repeated),
            false => Err(self.wrong_arguments()),
        }
    }

    fn check_types(
        mut self,
        first: &[Option<EvalType>],
        repeated: &[Option<EvalType>],
    ) -> Result<Call> {
        if !self
            .args
            .len()
            .saturating_sub(first.len())
            .is_multiple_of(repeated.len())
        {
            return Err(self.wrong_arguments());
        }
        let args = self
            .args
            .into_iter()
            .zip(first.iter().chain(repeated.iter().cycle()));
        let check = |(arg, wanted): (Expr, &Option<EvalType>)| {
            wanted.iter().try_fold(arg, |arg, it| arg.require(*it))
        };
        self.args = args.map(check).collect::<Result<_>>()?;
        Ok(self)
    }

    pub(crate) fn into_expr(self, result: Option<EvalType>, node: Node) -> Result<Expr> {
        let result = result.unwrap_or(self.field_type.eval_type);
        Ok(Expr {
            field_type: represented_as(self.field_type, result),
            node,
            args: self.args,
        })
    }

    pub(crate) fn unary<A: Arg, R: Output>(
        self,
        _: A,
        mut f: impl FnMut(&mut Context, A::Item<'_>) -> Result<R> + Send + 'static,
    ) -> Result<Expr> {
        let kernel: Box<Kernel> = Box::new(move |cx, args, _, out| {
            let column = &*args[0].column;
            for row in args[0].indexes() {
                match column.is_null(row) {
                    true => out.push_null(),
                    false => f(cx, A::read(column, row)).and_then(|it| emit(cx, it, out))?,
                }
            }
            Ok(())
        });
        self.takes(1.., &[A::TYPE], &[])?
            .into_expr(R::TYPE, Node::Function(kernel))
    }

    /// Like [`Call::unary`], for a function that cannot fail. Those of one type share their loop.
    pub(crate) fn map<A: Arg, R: Output + 'static>(
        self,
        arg: A,
        f: fn(A::Item<'_>) -> R,
    ) -> Result<Expr> {
        self.unary(arg, move |_, it| Ok(f(it)))
    }

    pub(crate) fn binary<A: Arg, B: Arg, R: Output>(
        self,
        _: (A, B),
        mut f: impl FnMut(&mut Context, A::Item<'_>, B::Item<'_>) -> Result<R> + Send + 'static,
    ) -> Result<Expr> {
        let kernel: Box<Kernel> = Box::new(move |cx, args, _, out| {
            let (left, right) = (&*args[0].column, &*args[1].column);
            for (a, b) in args[0].indexes().zip(args[1].indexes()) {
                match left.is_null(a) || right.is_null(b) {
                    true => out.push_null(),
                    false => f(cx, A::read(left, a), B::read(right, b))
                        .and_then(|it| emit(cx, it, out))?,
                }
            }
            Ok(())
        });
        self.takes(2.., &[A::TYPE, B::TYPE], &[])?
            .into_expr(R::TYPE, Node::Function(kernel))
    }

    pub(crate) fn ternary<A: Arg + Send, B: Arg + Send, C: Arg + Send, R: Output>(
        self,
        (a, b, c): (A, B, C),
        mut f: impl FnMut(&mut Context, A::Item<'_>, B::Item<'_>, C::Item<'_>) -> Result<R>
        + Send
        + 'static,
    ) -> Result<Expr> {
        let call = self.takes(3.., &[A::TYPE, B::TYPE, C::TYPE], &[])?;
        call.variadic(move |cx, row| f(cx, row.at(0, a), row.at(1, b), row.at(2, c)))
    }

    /// Adapts a function of the arguments that [`Call::takes`] has checked.
    pub(crate) fn variadic<R: Output>(
        self,
        mut f: impl FnMut(&mut Context, Row<'_>) -> Result<R> + Send + 'static,
    ) -> Result<Expr> {
        self.nullable(move |cx, row| {
            if row.has_null() {
                Ok(None)
            } else {
                f(cx, row).map(Some)
            }
        })
    }

    /// Like [`Call::variadic`], for a function that sees NULL arguments.
    pub(crate) fn nullable<R: Output>(
        self,
        mut f: impl FnMut(&mut Context, Row<'_>) -> Result<R> + Send + 'static,
    ) -> Result<Expr> {
        let kernel: Box<Kernel> = Box::new(move |cx, args, rows, out| {
            for position in 0..rows {
                f(cx, Row { args, position }).and_then(|it| emit(cx, it, out))?;
            }
            Ok(())
        });
        self.into_expr(R::TYPE, Node::Function(kernel))
    }
}

/// Keeps the parsed form of the last value of an argument, which is usually a constant.
pub(crate) struct Prepared<T>(Option<([Vec<u8>; 2], T)>);

impl<T> Prepared<T> {
    pub(crate) fn new() -> Self {
        Prepared(None)
    }

    /// Returns the parsed form of a text and its options.
    pub(crate) fn get(&mut self, key: [&[u8]; 2], parse: impl FnOnce() -> Result<T>) -> Result<&T> {
        self.0.take_if(|(last, _)| *last != key);
        Ok(match &mut self.0 {
            Some((_, parsed)) => parsed,
            none => &none.insert((key.map(<[u8]>::to_vec), parse()?)).1,
        })
    }
}
