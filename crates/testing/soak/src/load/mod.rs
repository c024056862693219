//! The load: what it writes, how it verifies what it reads, and how fast it sends.

mod ledger;
mod meter;
mod operations;
mod pace;
mod passes;
mod problems;
mod rows;
mod watch;

pub(crate) use self::ledger::{Ledger, Saved};
pub(crate) use self::meter::Counts;
pub(crate) use self::operations::Workload;
pub(crate) use self::pace::{Generator, Pace};
pub(crate) use self::problems::{Problem, ProblemLog, Problems};
pub(crate) use self::rows::Rows;
