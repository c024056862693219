//! A built expression, and its evaluation over selected rows of a batch.

use std::borrow::Cow;

use sql_types::{Column, Context, EvalType, FieldType, Json, Result, Value, vector_elements};

use crate::functions::read_as_real;
use crate::lazy::Lazy;

/// The largest number of rows in a batch.
pub const BATCH_ROWS_MAX: usize = 1024;

static ZEROS: [u16; BATCH_ROWS_MAX] = [0; BATCH_ROWS_MAX];
static ASCENDING: [u16; BATCH_ROWS_MAX] = {
    let (mut rows, mut row) = ([0; BATCH_ROWS_MAX], 0);
    while row < BATCH_ROWS_MAX {
        rows[row] = row as u16;
        row += 1;
    }
    rows
};

/// Returns the selection of all rows of a batch.
pub fn all_rows(count: usize) -> &'static [u16] {
    &ASCENDING[..count]
}

/// The results of an expression. Input columns and constants are not copied.
pub struct Values<'a> {
    /// Holds the results.
    pub column: Cow<'a, Column>,
    /// The row of `column` for each selected row.
    pub rows: &'a [u16],
}

impl Values<'_> {
    /// Returns the result for the selected row at this position.
    #[inline]
    pub fn get(&self, position: usize) -> Value<'_> {
        self.column.value(self.rows[position].into())
    }

    /// Returns the row of `column` for each selected row.
    #[inline]
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = usize> + Clone {
        self.rows.iter().map(|it| usize::from(*it))
    }

    /// Returns the results in order. Fails if a copy would exceed the memory limit.
    pub fn into_column(self, cx: &mut Context) -> Result<Column> {
        if let Cow::Owned(column) = self.column {
            return Ok(column);
        }
        if self.column.byte_count() > 0 {
            let bytes = self.indexes().map(|row| self.column.bytes(row).len()).sum();
            cx.take_bytes(bytes)?;
        }
        Ok(self.column.gather(self.indexes()))
    }
}

/// Appends the results for a number of rows, given the values of the arguments.
pub(crate) type Kernel =
    dyn FnMut(&mut Context, &[Values<'_>], usize, &mut Column) -> Result<()> + Send;

pub(crate) enum Node {
    Input(usize),
    /// A column of one row.
    Constant(Box<Column>),
    Function(Box<Kernel>),
    Lazy(Lazy),
}

/// A checked expression over the columns of a batch.
pub struct Expr {
    /// The type of its results.
    pub field_type: FieldType,
    pub(crate) node: Node,
    pub(crate) args: Vec<Expr>,
}

impl Expr {
    pub(crate) fn constant(field_type: FieldType, value: &Value<'_>) -> Expr {
        let mut column = Column::new(&field_type, 1);
        column.push(value);
        Expr {
            field_type,
            node: Node::Constant(column.into()),
            args: Vec::new(),
        }
    }

    pub(crate) fn as_constant(&self) -> Option<Value<'_>> {
        match &self.node {
            Node::Constant(column) => Some(column.value(0)),
            _ => None,
        }
    }

    /// Marks the input columns that it reads.
    pub fn mark_inputs(&self, is_read: &mut [bool]) {
        match self.node {
            Node::Input(offset) => is_read[offset] = true,
            _ => self.args.iter().for_each(|it| it.mark_inputs(is_read)),
        }
    }

    /// Evaluates it for `rows` of `input`, which has the types that it was built for.
    ///
    /// # Errors
    ///
    /// Fails with the error that TiDB would report for one of the rows.
    pub fn eval<'a>(
        &'a mut self,
        cx: &mut Context,
        input: &'a [Column],
        rows: &'a [u16],
    ) -> Result<Values<'a>> {
        let (bytes_left, mut out);
        match &mut self.node {
            Node::Input(offset) => {
                return Ok(Values {
                    column: Cow::Borrowed(&input[*offset]),
                    rows,
                });
            }
            Node::Constant(column) => {
                return Ok(Values {
                    column: Cow::Borrowed(column),
                    rows: &ZEROS[..rows.len()],
                });
            }
            Node::Function(kernel) => {
                (bytes_left, out) = (cx.bytes_left, Column::new(&self.field_type, rows.len()));
                let mut args = Vec::with_capacity(self.args.len());
                for arg in &mut self.args {
                    args.push(arg.eval(cx, input, rows)?);
                }
                kernel(cx, &args, rows.len(), &mut out)?;
            }
            Node::Lazy(lazy) => {
                (bytes_left, out) = (cx.bytes_left, Column::new(&self.field_type, rows.len()));
                lazy.eval(cx, &mut self.args, (input, rows), &mut out)?;
            }
        }
        // The results of the arguments are freed.
        cx.bytes_left = bytes_left;
        cx.take_bytes(out.memory())?;
        Ok(Values {
            column: Cow::Owned(out),
            rows: all_rows(rows.len()),
        })
    }

    /// Returns those of `rows` for which it is true. Fails like [`Expr::eval`].
    pub fn filter(&mut self, cx: &mut Context, input: &[Column], rows: &[u16]) -> Result<Vec<u16>> {
        let is_int = self.field_type.eval_type == EvalType::Int;
        let (values, mut kept, mut count) = (self.eval(cx, input, rows)?, vec![0; rows.len()], 0);
        let column = &*values.column;
        for (row, at) in rows.iter().zip(values.indexes()) {
            kept[count] = *row;
            count += usize::from(if is_int {
                column.word(at) != 0
            } else {
                is_true(cx, &column.value(at))?
            });
        }
        kept.truncate(count);
        Ok(kept)
    }
}

pub(crate) fn is_true(cx: &mut Context, value: &Value<'_>) -> Result<bool> {
    Ok(match value {
        Value::Null => false,
        Value::Int(it) => *it != 0,
        Value::Real(_) | Value::String(_) => read_as_real(cx, value)? != 0.0,
        Value::Decimal(it) => !it.is_zero(),
        Value::Time(it) => !it.is_zero(),
        Value::Duration(it) => it.nanos() != 0,
        Value::Json(it) => Json::decode(it)?.compare(&Json::Integer(0)).is_ne(),
        Value::Vector(it) => vector_elements(it).len() > 0,
    })
}
