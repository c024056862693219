//! A call of a function while its plan is built: it checks the arguments, and becomes a node.

use sql_types::{Error, EvalType, FieldType, Result};
use tipb::ScalarFuncSig;

use crate::build::represented_as;
use crate::expr::{Expr, Node};

/// A function node whose arguments are not checked yet.
pub(crate) struct Call {
    pub(crate) signature: ScalarFuncSig,
    /// The declared type of the result. Its collation is the one in which the arguments compare.
    pub(crate) field_type: FieldType,
    pub(crate) args: Vec<Expr>,
    /// Whether it is a cast to the column type of a UNION.
    pub(crate) is_in_union: bool,
}

impl Call {
    pub(crate) fn wrong_arguments(&self) -> Error {
        Error::plan(format!(
            "{:?} does not take these {} arguments",
            self.signature,
            self.args.len()
        ))
    }

    pub(crate) fn arg_type(&self, index: usize) -> Result<&FieldType> {
        match self.args.get(index) {
            Some(arg) => Ok(&arg.field_type),
            None => Err(self.wrong_arguments()),
        }
    }

    /// Checks that an argument exists and has this type. See [`Expr::require`].
    pub(crate) fn require_arg(&mut self, index: usize, eval_type: EvalType) -> Result<()> {
        let found = self.arg_type(index)?;
        if found.eval_type == eval_type {
            return Ok(());
        }

        // Removing and inserting the argument would take quadratic time for a long IN list.
        let placeholder = Expr::new(found.clone(), Node::Input(0), Vec::new());
        let arg = std::mem::replace(&mut self.args[index], placeholder);
        self.args[index] = arg.require(eval_type)?;
        Ok(())
    }

    /// Checks that all arguments have this type.
    pub(crate) fn require_all(&mut self, eval_type: EvalType) -> Result<()> {
        (0..self.args.len()).try_for_each(|index| self.require_arg(index, eval_type))
    }

    pub(crate) fn into_expr(self, result_type: EvalType, node: Node) -> Expr {
        Expr::new(
            represented_as(self.field_type, result_type),
            node,
            self.args,
        )
    }
}
