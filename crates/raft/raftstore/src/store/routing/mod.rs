//! The methods of [`Store`], by the input that they take. They pass it to the parts, and carry out
//! what concerns several of them. A rule that concerns one part belongs in that part.

mod lifecycle;
mod log_gc;
mod merges;
mod messages;
mod recovery;
mod requests;
mod rounds;
mod snapshots;
mod timers;
mod workers;

use super::Store;
