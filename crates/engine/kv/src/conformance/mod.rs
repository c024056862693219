//! The conformance suite: tests that are generic over the [`Engine`].
//!
//! An engine's integration tests call [`run_all`], [`run_crash`] with a function that crashes it,
//! and, if its leader can change, [`run_elections`] with functions that transfer the leadership. A
//! failed check panics with the details.
//!
//! `make` returns a new engine on each call. The engine runs on the stepper and leads the given
//! region, which is empty. Its store has data under [`keys_outside_region`], so that the checks
//! detect any access outside the region.

#![allow(
    clippy::unwrap_used,
    reason = "test code: an engine's error is a failed check"
)]

mod bounds;
mod contexts;
mod crash;
mod elections;
mod flashback;
mod locks;
mod regions;
mod snapshots;
mod writes;

use std::time::Duration;

use engine_traits::{Cf, EngineIterator as _, IterOptions};
use kvproto_core::{errorpb, kvrpcpb, metapb};
use runtime::Stepper;
use txn_types::{Key, Value};

use crate::{
    Engine, Error, LocalRegion, Modify, Result, Snapshot, SnapshotContext, WriteData, WriteOutcome,
};

/// Runs all checks that need neither a crash nor a leader change.
pub fn run_all<E: Engine>(make: impl Fn(&Stepper, &LocalRegion) -> E) {
    contexts::run(&make);
    bounds::run(&make);
    writes::run(&make);
    snapshots::run(&make);
    locks::run(&make);
    flashback::run(&make);
    regions::run(&make);
}

/// Runs the crash checks. `crash` takes the running engine and returns the restarted one, on
/// another stepper.
pub fn run_crash<E: Engine>(
    make: impl Fn(&Stepper, &LocalRegion) -> E,
    crash: impl Fn(&Stepper, E) -> E,
) {
    for seed in 0..100 {
        crash::run(&make, &crash, seed);
    }
}

/// Runs the leader change checks. `depose` moves the leadership to another store, and `elect` moves
/// it back.
pub fn run_elections<E: Engine>(
    make: impl Fn(&Stepper, &LocalRegion) -> E,
    depose: impl Fn(&Stepper, &E, &LocalRegion),
    elect: impl Fn(&Stepper, &E, &LocalRegion),
) {
    elections::run(&make, &depose, &elect);
}

/// Returns keys outside the region that is passed to `make`, on both sides and close to its bounds.
#[must_use]
pub fn keys_outside_region() -> Vec<Key> {
    ["a", "czzzzzzzzz", END, "na", "z"].map(key).into()
}

/// The start key and the exclusive end key of the region under test.
const START: &str = "d";
const END: &str = "n";

/// An engine under test.
struct Subject<E> {
    stepper: Stepper,
    engine: E,
    region: LocalRegion,
}

impl<E: Engine> Subject<E> {
    fn new(make: &impl Fn(&Stepper, &LocalRegion) -> E, seed: u64) -> Self {
        let mut region = LocalRegion::all_keys(2, 1, 3);
        region.region.set_start_key(key(START).into_encoded());
        region.region.set_end_key(key(END).into_encoded());
        region.region.mut_region_epoch().set_version(7);
        let stepper = Stepper::new(seed);
        Subject {
            engine: make(&stepper, &region),
            stepper,
            region,
        }
    }

    fn context(&self) -> kvrpcpb::Context {
        self.region.context()
    }

    /// Returns the request context for another region of the same store.
    fn context_of(&self, region: &metapb::Region) -> kvrpcpb::Context {
        let mut peers = region.get_peers().iter();
        let peer = peers.find(|peer| peer.get_store_id() == self.region.store_id);
        let local = LocalRegion {
            region: region.clone(),
            store_id: self.region.store_id,
            peer: peer.expect("a peer on this store").clone(),
        };
        local.context()
    }

    /// Waits until the region has a leader.
    fn wait_for_leader(&self, ctx: &kvrpcpb::Context) {
        for _ in 0..600 {
            match self.snapshot_as(ctx.clone()) {
                Err(Error::Region(error)) if error.has_not_leader() => {
                    self.stepper.advance(Duration::from_millis(100));
                }
                _ => return,
            }
        }
        panic!(
            "region {} has had no leader for a minute",
            ctx.get_region_id()
        );
    }

    fn write(&self, data: WriteData) -> Result<()> {
        self.write_as(self.context(), data)
    }

    fn write_as(&self, ctx: kvrpcpb::Context, data: WriteData) -> Result<()> {
        self.stepper.block_on(crate::write(&self.engine, ctx, data))
    }

    fn snapshot(&self) -> E::Snap {
        self.snapshot_as(self.context()).unwrap()
    }

    fn snapshot_as(&self, ctx: kvrpcpb::Context) -> Result<E::Snap> {
        let taken = self.engine.async_snapshot(SnapshotContext::new(ctx));
        self.stepper.block_on(taken)
    }

    fn get(&self, cf: Cf, name: &str) -> Option<Value> {
        self.snapshot().get(cf, &key(name)).unwrap()
    }
}

fn key(name: &str) -> Key {
    Key::from_raw(name.as_bytes())
}

fn put(name: &str, value: &str) -> WriteData {
    WriteData::new(vec![Modify::Put(Cf::Default, key(name), value.into())])
}

/// Returns the region error of a rejected request, after checking that nothing was written.
fn rejected<T>(result: Result<T>, what: &str) -> errorpb::Error {
    match result {
        Ok(_) => panic!("{what} was served"),
        Err(error) => {
            assert_eq!(
                error.write_outcome(),
                WriteOutcome::NotWritten,
                "{what}: {error}"
            );
            let error = error.region_error();
            error
                .unwrap_or_else(|| panic!("{what}: no region error"))
                .clone()
        }
    }
}

/// The raw keys of a column family within the options' bounds, forward; checks that backward gives
/// the same.
fn scan(snapshot: &impl Snapshot, cf: Cf, opts: IterOptions) -> String {
    let mut iter = snapshot.iter(cf, opts).unwrap();
    let (mut forward, mut backward) = (Vec::new(), Vec::new());
    let mut valid = iter.seek_to_first().unwrap();
    while valid {
        forward.extend(Key::raw_from_encoded(iter.key()).unwrap());
        valid = iter.next().unwrap();
    }
    valid = iter.seek_to_last().unwrap();
    while valid {
        backward.splice(0..0, Key::raw_from_encoded(iter.key()).unwrap());
        valid = iter.prev().unwrap();
    }
    assert_eq!(
        forward, backward,
        "forward and backward scans of {cf} differ"
    );
    String::from_utf8(forward).unwrap()
}
