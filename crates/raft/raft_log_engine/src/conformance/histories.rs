//! Random histories compared with the model, and the strategies that generate them.

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::test_runner::{Config, TestRunner};

use super::model::Model;
use super::{entry, state};
use crate::{Durability, LogBatch, LogChange, RaftLog};

/// A change that is valid in any state. The model's state turns it into a [`LogChange`].
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// Overwrites some of the last entries. A log without entries begins at `start`.
    Append {
        start: u64,
        overwritten: u64,
        sizes: Vec<usize>,
    },
    State(u64),
    /// Keeps this many entries.
    Compact(u64),
    Remove,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Write(Vec<(u64, Change)>, Durability),
    Sync,
    Reclaim,
    /// Compacts the regions that the last reclaim returned.
    CompactAsRequested,
}

fn change() -> impl Strategy<Value = Change> {
    let size = prop_oneof![4 => 0..40_usize, 1 => 0..3000_usize];
    let append = (1..50_u64, 0..4_u64, vec(size, 1..8));
    let append = append.prop_map(|(start, overwritten, sizes)| Change::Append {
        start,
        overwritten,
        sizes,
    });
    prop_oneof![
        10 => append,
        4 => any::<u64>().prop_map(Change::State),
        4 => (0..6_u64).prop_map(Change::Compact),
        1 => Just(Change::Remove),
    ]
}

pub(super) fn actions() -> impl Strategy<Value = Vec<Action>> {
    let durability = prop_oneof![Just(Durability::Synced), Just(Durability::Buffered)];
    let write = (vec((1..6_u64, change()), 1..5), durability);
    let write = write.prop_map(|(changes, durability)| Action::Write(changes, durability));
    let action = prop_oneof![
        20 => write,
        1 => Just(Action::Sync),
        2 => Just(Action::Reclaim),
        2 => Just(Action::CompactAsRequested),
    ];
    vec(action, 1..60)
}

/// Makes a batch of the changes, and applies it to the model.
fn build(model: &mut Model, changes: &[(u64, Change)], term: u64) -> LogBatch {
    let mut batch = LogBatch::default();
    for (region_id, change) in changes {
        let region = model.0.get(region_id);
        let span = region.and_then(|region| {
            let first = *region.entries.first_key_value()?.0;
            Some((first, *region.entries.last_key_value()?.0))
        });
        let change = match change {
            Change::Append {
                start,
                overwritten,
                sizes,
            } => {
                let next = span.map(|(first, last)| first.max(last + 1 - overwritten.min(&last)));
                let data = |size: &usize| vec![(term % 251) as u8; *size];
                let entry = |(index, size)| entry(index, term, &data(size));
                LogChange::Append((next.unwrap_or(*start)..).zip(sizes).map(entry).collect())
            }
            Change::State(commit) => LogChange::State(state(*commit)),
            Change::Compact(kept) => {
                let behind = span.map_or(1, |(_, last)| last + 1);
                LogChange::Compact(behind.saturating_sub(*kept))
            }
            Change::Remove => LogChange::Remove,
        };
        let mut one = LogBatch::default();
        one.push(*region_id, change.clone());
        model.apply(&one);
        batch.push(*region_id, change);
    }
    batch
}

/// Applies an action to the log and to the model.
pub(super) fn act(
    log: &impl RaftLog,
    model: &mut Model,
    regions_to_compact: &mut Vec<u64>,
    action: &Action,
    term: u64,
) {
    match action {
        Action::Write(changes, durability) => {
            let batch = build(model, changes, term);
            log.write(batch, *durability).unwrap();
        }
        Action::Sync => log.sync().unwrap(),
        Action::Reclaim => *regions_to_compact = log.reclaim().unwrap(),
        Action::CompactAsRequested => {
            let compact = |region_id| (region_id, Change::Compact(1));
            let changes: Vec<_> = regions_to_compact.drain(..).map(compact).collect();
            let batch = build(model, &changes, term);
            log.write(batch, Durability::Buffered).unwrap();
        }
    }
}

pub(super) fn run<L: RaftLog>(make: &impl Fn() -> L, cases: u32) {
    check(cases, &actions(), |history| {
        let log = make();
        let mut model = Model::default();
        let mut regions_to_compact = Vec::new();
        for (term, action) in (1..).zip(&history) {
            act(&log, &mut model, &mut regions_to_compact, action, term);
            assert_eq!(Model::of(&log), model, "after {action:?}");
        }
    });
}

/// Runs a check on random values, and reports the smallest value that fails.
pub(super) fn check<S: Strategy>(cases: u32, strategy: &S, check: impl Fn(S::Value)) {
    let config = Config {
        cases,
        failure_persistence: None,
        ..Config::default()
    };
    let outcome = TestRunner::new(config).run(strategy, |value| {
        check(value);
        Ok(())
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
}
