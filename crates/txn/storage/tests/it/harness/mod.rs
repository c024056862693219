//! The test harness: a storage over the in-memory engine under a stepper, and the script
//! interpreter.

mod flashback;
mod parse;
mod pessimistic;
mod pipelined;
mod requests;
mod show;
mod world;

pub(crate) use parse::Call;
pub(crate) use world::{World, detector, local_region, tracker};
