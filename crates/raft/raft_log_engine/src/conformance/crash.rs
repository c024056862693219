//! Checks that a crash keeps all synced batches and a prefix of the later ones, each in full.

use proptest::collection::vec;
use proptest::prelude::any;

use super::histories::{Action, act, actions, check};
use super::model::Model;
use super::{entries, state};
use crate::{Durability, LogBatch, LogChange, RaftLog};

pub(super) fn run<L: RaftLog>(make: &impl Fn() -> L, crash: &impl Fn(&L, u64) -> L, cases: u32) {
    synced_writes_survive(make(), crash);
    // Several runs, each with the seed of the crash that ends it.
    let runs = vec((actions(), any::<u64>()), 1..4);
    check(cases, &runs, |runs| {
        let mut log = make();
        let mut model = Model::default();
        for (run_number, (history, seed)) in (1..).zip(&runs) {
            let survivors = possible_states(&log, model, history, run_number * 1000);
            log = crash(&log, *seed);
            model = Model::of(&log);
            assert!(
                survivors.contains(&model),
                "after a crash there is {model:#?}, which is none of {survivors:#?}"
            );
        }
    });
}

/// Runs the actions and returns every state that a crash may leave after them.
fn possible_states(
    log: &impl RaftLog,
    mut model: Model,
    history: &[Action],
    first_term: u64,
) -> Vec<Model> {
    let mut survivors = vec![model.clone()];
    let mut regions_to_compact = Vec::new();
    for (term, action) in (first_term..).zip(history) {
        act(log, &mut model, &mut regions_to_compact, action, term);
        if matches!(action, Action::Sync | Action::Write(_, Durability::Synced)) {
            survivors.clear();
        }
        survivors.push(model.clone());
    }
    survivors
}

fn synced_writes_survive<L: RaftLog>(log: L, crash: &impl Fn(&L, u64) -> L) {
    let write = |log: &L, index, durability| {
        let mut batch = LogBatch::default();
        batch.push(1, LogChange::Append(entries(index..index + 1, 1)));
        batch.push(2, LogChange::State(state(index)));
        log.write(batch, durability).unwrap();
    };
    let mut log = log;
    write(&log, 1, Durability::Synced);
    for seed in 0..20 {
        let synced = *log.indexes(1).unwrap().end() + 1;
        write(&log, synced, Durability::Buffered);
        // An empty synced batch syncs the earlier ones.
        match seed % 3 {
            0 => log.write(LogBatch::default(), Durability::Synced).unwrap(),
            1 => log.sync().unwrap(),
            _ => write(&log, synced + 1, Durability::Synced),
        }
        write(
            &log,
            *log.indexes(1).unwrap().end() + 1,
            Durability::Buffered,
        );
        log = crash(&log, seed);
        let last = *log.indexes(1).unwrap().end();
        assert!(last >= synced, "{synced} was synced, {last} is the last");
        assert_eq!(log.raft_state(2).unwrap(), Some(state(last)));
    }
}
