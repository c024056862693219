//! The test harness: a storage over the in-memory engine under a stepper, a client for any
//! storage, and the script interpreter.

mod client;
mod consumers;
mod flashback;
mod parse;
mod pessimistic;
mod pipelined;
mod requests;
mod show;
mod world;

pub(crate) use client::{ALL_KEYS, Client, Output, Response, TxnRequest};
pub(crate) use consumers::{Results, Succeeds};
pub(crate) use flashback::FlashbackTxn;
pub(crate) use parse::Call;
pub(crate) use world::{World, detector, local_engine, local_region, new_storage, tracker};
