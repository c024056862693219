//! What a function may use beside its arguments.

use std::ops::{Deref, DerefMut};

use sql_types::{Context, Meter};

/// The statement that is evaluated, and the time and the memory that the evaluation has left.
pub struct EvalContext {
    /// The settings and the warnings of the statement.
    pub statement: Context,
    /// Limits the evaluation.
    pub meter: Meter,
    /// A buffer for one call of a function. If each node had its own, a plan of many nodes would
    /// keep as many copies of a large value.
    pub scratch: Vec<u8>,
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
