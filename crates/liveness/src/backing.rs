//! What others have promised to this store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use runtime::Instant;

use crate::messages::Answer;

/// One promise of another store, as long as it is renewed. Clones are the same promise.
#[derive(Clone, Debug, Default)]
pub struct Backer(Arc<Promised>);

#[derive(Debug, Default)]
struct Promised {
    /// Until when this store may count on it.
    until: AtomicU64,
    /// Another one has come after it.
    is_over: AtomicBool,
}

impl Backer {
    /// Whether it could be counted on at that time.
    #[must_use]
    pub fn held_at(&self, time: Instant) -> bool {
        time.as_nanos() < self.0.until.load(Ordering::SeqCst)
    }

    /// Whether it is not renewed any more, though it may still hold.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.is_over.load(Ordering::SeqCst)
    }

    fn end(&self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

/// Another store.
#[derive(Default)]
struct Neighbour {
    /// The last beat that was sent to it.
    sent: u64,
    /// The last that it has answered.
    answered: u64,
    /// What it has promised.
    answer: Answer,
    backer: Option<Backer>,
    /// It has said that it knows no beats.
    is_foreign: bool,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Backing {
    by: BTreeMap<u64, Neighbour>,
    /// The highest number that a beat to a store had which is asked no longer. Others remember the last one, and take none that
    /// is not above it.
    numbers_used: u64,
}

impl Backing {
    /// Only these are asked from now on. What others have promised runs out.
    pub(crate) fn ask_only(&mut self, stores: &[u64]) {
        let numbers_used = &mut self.numbers_used;
        self.by.retain(|store_id, neighbour| {
            let stays = stores.contains(store_id);
            if !stays {
                *numbers_used = neighbour.sent.max(*numbers_used);
            }
            if let Some(backer) = neighbour.backer.as_ref().filter(|_| !stays) {
                backer.end();
            }
            stays
        });
        for store_id in stores {
            self.neighbour(*store_id);
        }
    }

    fn neighbour(&mut self, store_id: u64) -> &mut Neighbour {
        let used = self.numbers_used;
        self.by.entry(store_id).or_insert_with(|| Neighbour {
            sent: used,
            answered: used,
            ..Neighbour::default()
        })
    }

    pub(crate) fn asked(&self) -> Vec<u64> {
        self.by.keys().copied().collect()
    }

    /// Number of the next beat to a store, and of the last that it has answered.
    pub(crate) fn next_beat(&mut self, store_id: u64) -> (u64, u64) {
        let neighbour = self.neighbour(store_id);
        neighbour.sent += 1;
        (neighbour.sent, neighbour.answered)
    }

    /// A store has answered beat `number`. The answer is whether it promises something else than before.
    pub(crate) fn answered(
        &mut self,
        store_id: u64,
        number: u64,
        answer: Answer,
        until: Instant,
    ) -> bool {
        let Some(neighbour) = self.by.get_mut(&store_id) else {
            return false;
        };
        neighbour.is_foreign = false;
        if number <= neighbour.answered {
            return false;
        }
        neighbour.answered = number;
        if answer.generation == 0 {
            return false;
        }
        let current = neighbour.backer.as_ref();
        let current = current.filter(|it| neighbour.answer == answer && !it.is_over());
        if let Some(backer) = current {
            backer.0.until.fetch_max(until.as_nanos(), Ordering::SeqCst);
            return false;
        }
        if let Some(before) = &neighbour.backer {
            before.end();
        }
        neighbour.answer = answer;
        let backer = Backer::default();
        backer.0.until.store(until.as_nanos(), Ordering::SeqCst);
        neighbour.backer = Some(backer);
        true
    }

    /// Ends what has run out, and tells whose support that was.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<u64> {
        let mut lost = Vec::new();
        for (store_id, neighbour) in &mut self.by {
            if let Some(backer) = neighbour.backer.take_if(|it| !it.held_at(now)) {
                backer.end();
                lost.push(*store_id);
            }
        }
        lost
    }

    /// The promise that somebody of another store rests on, if it is the one that this store gets renewed.
    pub(crate) fn backer(&self, store_id: u64, promise: Answer) -> Option<Backer> {
        let neighbour = self.by.get(&store_id)?;
        let backer = neighbour.backer.as_ref()?;
        (neighbour.answer == promise && !backer.is_over()).then(|| backer.clone())
    }

    pub(crate) fn lacking(&self) -> BTreeSet<u64> {
        let all = self.by.iter();
        let lacking = all.filter(|(_, it)| it.backer.is_none() && !it.is_foreign);
        lacking.map(|(store_id, _)| *store_id).collect()
    }

    pub(crate) fn foreign(&mut self, store_id: u64) {
        if let Some(neighbour) = self.by.get_mut(&store_id) {
            neighbour.is_foreign = true;
        }
    }

    pub(crate) fn is_foreign(&self, store_id: u64) -> bool {
        self.by.get(&store_id).is_some_and(|it| it.is_foreign)
    }
}
