//! Golden scripts: `testdata/*.txt`, each one history, in the form that [`test_tools::script`]
//! describes.
//!
//! Values of keys may be written as `x*300`, which is 300 times `x`. `BLESS=1 cargo test -p mvcc`
//! writes the outputs anew.

mod commands;

use engine_mem::MemEngine;
use test_tools::script::{self, Args};

use crate::store::Store;

#[test]
fn golden_scripts() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    script::check(directory, || {
        let store = Store::new(MemEngine::new());
        move |args: &Args<'_>| commands::run(&store, args)
    });
}
