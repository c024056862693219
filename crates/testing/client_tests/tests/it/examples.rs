//! Runs the examples of `client`, which check their own results.

#![allow(dead_code, reason = "each example has a `main`")]

#[path = "../../../../client/client/examples/bank_transfer.rs"]
mod bank_transfer;
#[path = "../../../../client/client/examples/queue.rs"]
mod queue;
#[path = "../../../../client/client/examples/secondary_index.rs"]
mod secondary_index;

use crate::world::World;

/// Each runs twice, as it would on a playground that keeps its data.
#[test]
fn examples_run_across_regions() {
    let world = World::new(1, &["bank/b", "queue/job", "user/"]);
    let client = world.client();

    for _ in 0..2 {
        world.run(bank_transfer::run(&client)).unwrap();
        world.run(queue::run(&client)).unwrap();
        world.run(secondary_index::run(&client)).unwrap();
    }
}
