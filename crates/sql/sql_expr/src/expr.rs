//! A built expression, and its evaluation over selected rows of a batch.

use std::borrow::Cow;

use sql_types::{Column, EvalType, FieldType, Meter, Result, Value};

use crate::context::EvalContext;
use crate::functions::logic::is_true;
use crate::lazy::Lazy;

/// The largest number of rows in a batch.
pub const BATCH_ROWS_MAX: usize = 1024;

/// The work of a node beside that for its rows, and for each row.
const NODE_WORK: usize = 256;
const ROW_WORK: usize = 8;

static ZEROS: [u16; BATCH_ROWS_MAX] = [0; BATCH_ROWS_MAX];
static ASCENDING: [u16; BATCH_ROWS_MAX] = {
    let mut rows = [0; BATCH_ROWS_MAX];

    let mut row = 0;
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
        self.rows.iter().map(|row| usize::from(*row))
    }

    /// Returns the results in order. Fails if a copy would exceed the memory limit.
    pub fn into_column(self, meter: &mut Meter) -> Result<Column> {
        if let Cow::Owned(column) = self.column {
            return Ok(column);
        }

        // The copy of a constant has its bytes once for each row.
        let mut bytes = self.rows.len() * size_of::<u64>();
        if self.column.byte_count() > 0 {
            let lengths = self.indexes().map(|row| self.column.bytes(row).len());
            bytes += lengths.sum::<usize>();
        }
        meter.reserve(bytes)?;
        meter.work(bytes / 8)?;

        Ok(self.column.gather(self.indexes()))
    }
}

/// Appends the results for a number of rows, given the values of the arguments.
pub(crate) type Kernel =
    dyn FnMut(&mut EvalContext, &[Values<'_>], usize, &mut Column) -> Result<()> + Send;

pub(crate) enum Node {
    /// The input column at this offset.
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
    node: Node,
    args: Vec<Expr>,
    /// The functions on the longest path from it to a leaf. Evaluation recurses this deep.
    pub(crate) depth: usize,
}

impl Expr {
    pub(crate) fn new(field_type: FieldType, node: Node, args: Vec<Expr>) -> Expr {
        let depth = args.iter().map(|arg| arg.depth + 1).max().unwrap_or(0);

        Expr {
            field_type,
            node,
            args,
            depth,
        }
    }

    pub(crate) fn constant(field_type: FieldType, value: &Value<'_>) -> Expr {
        let mut column = Column::new(&field_type, 1);
        column.push(value);

        Expr::new(field_type, Node::Constant(column.into()), Vec::new())
    }

    pub(crate) fn as_constant(&self) -> Option<Value<'_>> {
        match &self.node {
            Node::Constant(column) => Some(column.value(0)),
            _ => None,
        }
    }

    /// Marks the input columns that it reads.
    pub fn mark_inputs(&self, is_read: &mut [bool]) {
        if let Node::Input(offset) = self.node {
            is_read[offset] = true;
        }

        for arg in &self.args {
            arg.mark_inputs(is_read);
        }
    }

    /// Evaluates it for `rows` of `input`, which has the types that it was built for. The memory of
    /// the results stays reserved.
    ///
    /// This recurses, so what it does beside that is in functions whose frames are gone by then.
    ///
    /// # Errors
    ///
    /// Fails with the error that TiDB would report for one of the rows.
    pub fn eval<'a>(
        &'a mut self,
        cx: &mut EvalContext,
        input: &'a [Column],
        rows: &'a [u16],
    ) -> Result<Values<'a>> {
        let bytes_left = cx.meter.bytes_left;

        let results = match &mut self.node {
            Node::Input(offset) => return borrowed(&input[*offset], rows),
            Node::Constant(column) => return borrowed(column, &ZEROS[..rows.len()]),
            Node::Lazy(lazy) => lazy.eval(cx, &mut self.args, &self.field_type, (input, rows)),
            Node::Function(kernel) => {
                let mut args = Vec::with_capacity(self.args.len());
                for arg in &mut self.args {
                    push_values(&mut args, arg.eval(cx, input, rows))?;
                }
                run_kernel(kernel, cx, &args, &self.field_type, rows.len())
            }
        };

        // The results of the arguments are freed.
        cx.meter.bytes_left = bytes_left;
        owned(results, &mut cx.meter)
    }

    /// Returns those of `rows` for which it is true. Fails like [`Expr::eval`].
    pub fn filter(
        &mut self,
        cx: &mut EvalContext,
        input: &[Column],
        rows: &[u16],
    ) -> Result<Vec<u16>> {
        let bytes_left = cx.meter.bytes_left;
        let is_integer = self.field_type.eval_type == EvalType::Int;
        let values = self.eval(cx, input, rows)?;
        let column = &*values.column;

        // Each row is written, and stays if the count moves on. That needs no unpredictable branch.
        let mut kept = vec![0; rows.len()];
        let mut kept_count = 0;
        for (row, result_row) in rows.iter().zip(values.indexes()) {
            let passes = match is_integer {
                // The word of NULL is 0.
                true => column.word(result_row) != 0,
                false => is_true(cx, &column.value(result_row))?,
            };
            kept[kept_count] = *row;
            kept_count += usize::from(passes);
        }
        kept.truncate(kept_count);

        cx.meter.bytes_left = bytes_left;
        cx.meter.work(rows.len() * ROW_WORK)?;
        Ok(kept)
    }
}

fn borrowed<'a>(column: &'a Column, rows: &'a [u16]) -> Result<Values<'a>> {
    let column = Cow::Borrowed(column);

    Ok(Values { column, rows })
}

fn push_values<'a>(args: &mut Vec<Values<'a>>, values: Result<Values<'a>>) -> Result<()> {
    args.push(values?);
    Ok(())
}

fn run_kernel(
    kernel: &mut Kernel,
    cx: &mut EvalContext,
    args: &[Values<'_>],
    result_type: &FieldType,
    rows: usize,
) -> Result<Column> {
    cx.meter.work(rows * ROW_WORK * args.len())?;

    let mut results = Column::new(result_type, rows);
    kernel(cx, args, rows, &mut results)?;
    Ok(results)
}

fn owned(results: Result<Column>, meter: &mut Meter) -> Result<Values<'static>> {
    let column = results?;
    meter.check_uninterrupted()?;
    meter.reserve(column.memory())?;
    meter.work(NODE_WORK + column.byte_count())?;

    Ok(Values {
        rows: all_rows(column.rows()),
        column: Cow::Owned(column),
    })
}
