//! What a function may use beside its arguments.

use std::ops::{Deref, DerefMut};

use sql_types::{Context, Meter};

/// The statement that is evaluated, and the time and the memory that the evaluation has left.
pub struct EvalContext {
    /// The settings and the warnings of the statement. Its own `bytes_left` has no effect.
    pub statement: Context,
    /// Limits the evaluation.
    pub meter: Meter,
    /// A buffer for one call of a function. If each node had its own, a plan of many nodes would
    /// keep as many copies of a large value.
    pub scratch: Vec<u8>,
}

impl EvalContext {
    /// Runs `evaluate` without a limit of time, and with the memory in `statement.bytes_left`.
    pub(crate) fn lend<T>(
        statement: &mut Context,
        evaluate: impl FnOnce(&mut EvalContext) -> T,
    ) -> T {
        // The evaluation owns its statement, but the public API only borrows one.
        let placeholder = Context::new(statement.clock.clone(), statement.rng.clone());
        let mut cx = EvalContext {
            meter: Meter::new(statement.bytes_left),
            statement: std::mem::replace(statement, placeholder),
            scratch: Vec::new(),
        };

        let result = evaluate(&mut cx);

        *statement = cx.statement;
        statement.bytes_left = cx.meter.bytes_left;
        result
    }
}

impl Deref for EvalContext {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.statement
    }
}

impl DerefMut for EvalContext {
    fn deref_mut(&mut self) -> &mut Context {
        &mut self.statement
    }
}
