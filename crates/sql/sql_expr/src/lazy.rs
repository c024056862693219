//! The forms that evaluate an operand only for the rows that need it, so that the others raise no
//! error and no warning: `IF(n, 1 / n, 0)` never divides by zero.

use sql_types::{Column, EvalType, FieldType, Result, Value};

use crate::call::Call;
use crate::context::EvalContext;
use crate::expr::{Expr, Node, Values};

/// The columns of a batch, and its selected rows.
type Input<'a> = (&'a [Column], &'a [u16]);

#[derive(Clone, Copy)]
pub(crate) enum Lazy {
    And,
    Or,
    /// IF and CASE: pairs of a condition and a result, and optionally a last result.
    Case,
    /// The first argument that is not NULL.
    IfNull,
    /// Like `IfNull`, but a time takes the fsp of the result: `COALESCE(datetime(0), datetime(3))`
    /// prints three fraction digits.
    Coalesce,
}

impl Lazy {
    /// Checks the arguments of a call whose results have this type, and returns its node.
    pub(crate) fn bind(self, mut call: Call, result_type: EvalType) -> Result<Expr> {
        let args_min = match self {
            Lazy::And | Lazy::Or => 2,
            Lazy::Case | Lazy::IfNull | Lazy::Coalesce => 1,
        };
        let arg_count = call.args.len();
        if arg_count < args_min {
            return Err(call.wrong_arguments());
        }

        for index in 0..arg_count {
            let is_condition =
                matches!(self, Lazy::Case) && index % 2 == 0 && index + 1 < arg_count;
            match is_condition {
                true => call.require_arg(index, EvalType::Int)?,
                false => call.require_arg(index, result_type)?,
            }
        }

        Ok(call.into_expr(result_type, Node::Lazy(self)))
    }

    /// This recurses through [`eval`], so its other work is in the methods of [`Progress`].
    pub(crate) fn eval(
        self,
        cx: &mut EvalContext,
        args: &mut [Expr],
        result_type: &FieldType,
        (input, rows): Input<'_>,
    ) -> Result<Column> {
        let mut progress = Progress::new(self, rows.len());
        let arg_count = args.len();

        for (index, arg) in args.iter_mut().enumerate() {
            let role = Role::of(self, index, arg_count);
            let needed_rows = progress.rows_for(role, rows);
            if needed_rows.is_empty() {
                continue;
            }

            let bytes_left = cx.meter.bytes_left;
            let values = arg.eval(cx, input, &needed_rows);
            progress.take(role, values, cx, bytes_left)?;
        }

        progress.finish(result_type)
    }
}

/// What an argument is for.
#[derive(Clone, Copy)]
enum Role {
    /// An operand of AND or OR. This truth value decides the result.
    Operand { decisive: bool },
    /// A WHEN.
    Condition,
    /// A THEN.
    Consequence,
    /// An ELSE, or an argument of COALESCE. It is the result unless it is NULL.
    Alternative,
}

impl Role {
    fn of(form: Lazy, index: usize, arg_count: usize) -> Role {
        match form {
            Lazy::And => Role::Operand { decisive: false },
            Lazy::Or => Role::Operand { decisive: true },
            Lazy::Case if index % 2 == 1 => Role::Consequence,
            Lazy::Case if index + 1 < arg_count => Role::Condition,
            Lazy::Case | Lazy::IfNull | Lazy::Coalesce => Role::Alternative,
        }
    }
}

/// The result of a row so far.
#[derive(Clone, Copy)]
enum Outcome {
    Null,
    Truth(bool),
    /// This row of one of the evaluated columns.
    Chosen {
        column: usize,
        row: usize,
    },
}

/// The state of one evaluation. A position counts among the selected rows.
struct Progress {
    form: Lazy,
    outcomes: Vec<Outcome>,
    /// The positions that further arguments can still change.
    open: Vec<usize>,
    /// The positions for which the last condition has held.
    matched: Vec<usize>,
    columns: Vec<Column>,
}

impl Progress {
    fn new(form: Lazy, rows: usize) -> Progress {
        let initial = match form {
            Lazy::And => Outcome::Truth(true),
            Lazy::Or => Outcome::Truth(false),
            Lazy::Case | Lazy::IfNull | Lazy::Coalesce => Outcome::Null,
        };

        Progress {
            form,
            outcomes: vec![initial; rows],
            open: (0..rows).collect(),
            matched: Vec::new(),
            columns: Vec::new(),
        }
    }

    /// Returns the rows for which an argument must be evaluated.
    fn rows_for(&self, role: Role, rows: &[u16]) -> Vec<u16> {
        let positions = match role {
            Role::Consequence => &self.matched,
            _ => &self.open,
        };

        positions.iter().map(|position| rows[*position]).collect()
    }

    /// Takes the values of an argument. `bytes_left` were free before it was evaluated.
    fn take(
        &mut self,
        role: Role,
        values: Result<Values<'_>>,
        cx: &mut EvalContext,
        bytes_left: usize,
    ) -> Result<()> {
        let values = values?;
        cx.meter.work(values.rows.len())?;

        match role {
            Role::Operand { decisive } => self.take_operand(&values, decisive),
            Role::Condition => self.take_condition(&values),
            Role::Consequence | Role::Alternative => {
                let column = values.into_column(&mut cx.meter)?;
                if self.take_results(role, column) {
                    return Ok(());
                }
            }
        }

        cx.meter.bytes_left = bytes_left;
        Ok(())
    }

    fn take_operand(&mut self, values: &Values<'_>, decisive: bool) {
        for (position, row) in std::mem::take(&mut self.open)
            .into_iter()
            .zip(values.indexes())
        {
            if values.column.is_null(row) {
                self.outcomes[position] = Outcome::Null;
            } else if (values.column.word(row) != 0) == decisive {
                self.outcomes[position] = Outcome::Truth(decisive);
                continue;
            }
            self.open.push(position);
        }
    }

    fn take_condition(&mut self, values: &Values<'_>) {
        for (position, row) in std::mem::take(&mut self.open)
            .into_iter()
            .zip(values.indexes())
        {
            // The word of NULL is 0.
            match values.column.word(row) != 0 {
                true => self.matched.push(position),
                false => self.open.push(position),
            }
        }
    }

    /// Returns whether it keeps the column.
    fn take_results(&mut self, role: Role, results: Column) -> bool {
        let positions = match role {
            Role::Consequence => std::mem::take(&mut self.matched),
            _ => std::mem::take(&mut self.open),
        };
        let column = self.columns.len();

        let mut is_used = false;
        for (row, position) in positions.into_iter().enumerate() {
            if !results.is_null(row) {
                self.outcomes[position] = Outcome::Chosen { column, row };
                is_used = true;
            } else if matches!(role, Role::Alternative) {
                self.open.push(position);
            }
        }

        self.columns.extend(is_used.then_some(results));
        is_used
    }

    fn finish(self, result_type: &FieldType) -> Result<Column> {
        let mut results = Column::new(result_type, self.outcomes.len());

        for outcome in self.outcomes {
            match outcome {
                Outcome::Null => results.push_null(),
                Outcome::Truth(truth) => results.push_word(truth.into()),
                Outcome::Chosen { column, row } => match self.columns[column].value(row) {
                    Value::Time(time) if matches!(self.form, Lazy::Coalesce) => {
                        results.push_word(time.with_type(time.kind(), result_type.fsp()).bits());
                    }
                    value => results.push(&value),
                },
            }
        }
        Ok(results)
    }
}
