//! The public API, with real threads and files.

#![allow(clippy::unwrap_used, reason = "test code")]

mod directory;
mod full_disk;
mod kills;
mod limits;
mod portable;

use embedded::{Db, Error, Scan, TransactionOptions, block_on};

#[test]
fn portable_program_runs_in_memory() {
    block_on(portable::run(&Db::in_memory().unwrap()));
}

#[test]
fn portable_program_runs_on_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    block_on(portable::run(&Db::open(&directory).unwrap()));
}

fn put(db: &Db, key: &[u8], value: &[u8]) -> embedded::Result<()> {
    block_on(db.transact(async |txn| txn.put(key, value).await))
}
