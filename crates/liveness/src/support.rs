//! What this store has promised to others.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Instant;

use crate::messages::Beat;
use crate::settings::PROMISE_MAX;

/// So many beats may be without an answer before support is no longer renewed.
const UNANSWERED_MAX: u64 = 3;
/// For so long after a beat, one with a lower number is taken for a late one.
const OVERTAKEN_MAX: Duration = PROMISE_MAX.saturating_mul(2);

#[derive(Default)]
struct Promise {
    /// To which life of the store.
    life: u64,
    /// None: it has run out, or there was none yet.
    until: Option<Instant>,
    /// Those who rest on a promise name its generation.
    generation: u64,
    /// The newest beat of this life.
    number: u64,
    /// When it came.
    heard: Option<Instant>,
    /// Whom that store supports, as it has said last.
    supports: Vec<(u64, u64)>,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Support {
    to: BTreeMap<u64, Promise>,
}

impl Support {
    /// Ends what has run out. From here on it does not come back. The answer is whose promises have ended now.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<(u64, u64)> {
        let mut ended = Vec::new();
        for (store_id, promise) in &mut self.to {
            if promise.until.take_if(|until| *until <= now).is_some() {
                ended.push((*store_id, promise.life));
            }
        }
        ended
    }

    /// Takes a beat. The answer is the generation of what was promised, or renewed, and 0 if nothing was.
    pub(crate) fn beat(&mut self, beat: &Beat, now: Instant) -> u64 {
        let promise = self.to.entry(beat.store_id).or_default();
        if promise.life != beat.life {
            if promise.until.is_some() {
                // Whether that is the next life, or the late word of an earlier one, only time tells.
                return 0;
            }
            promise.life = beat.life;
            promise.number = 0;
        }
        if beat.number <= promise.number {
            // It was overtaken. But if nothing newer comes, the number that all others fall behind was wrong.
            if promise
                .heard
                .is_none_or(|heard| now < heard + OVERTAKEN_MAX)
            {
                return 0;
            }
            tracing::warn!(
                store_id = beat.store_id,
                number = beat.number,
                before = promise.number,
                "the beats of a store have gone back, and count from here on: if this is repeated, look for a clone of its machine"
            );
        }
        promise.number = beat.number;
        promise.heard = Some(now);
        promise.supports.clone_from(&beat.supports);
        if beat.number.saturating_sub(beat.answered) > UNANSWERED_MAX {
            return 0;
        }
        if promise.until.is_none() {
            promise.generation += 1;
        }
        let until = now + beat.promise.min(PROMISE_MAX);
        promise.until = promise.until.max(Some(until));
        promise.generation
    }

    /// The life of a store that is promised something, and the generation of that.
    pub(crate) fn promised_to(&self, store_id: u64) -> Option<(u64, u64)> {
        let promise = self.to.get(&store_id)?;
        promise.until.map(|_| (promise.life, promise.generation))
    }

    /// Whether a store has asked before, and is promised nothing now.
    pub(crate) fn has_run_out(&self, store_id: u64) -> bool {
        self.to.get(&store_id).is_some_and(|it| it.until.is_none())
    }

    /// When the next promise runs out.
    pub(crate) fn next_end(&self) -> Option<Instant> {
        self.to.values().filter_map(|promise| promise.until).min()
    }

    /// Whom this store supports.
    pub(crate) fn supported(&self) -> Vec<(u64, u64)> {
        let supported = self
            .to
            .iter()
            .filter(|(_, promise)| promise.until.is_some());
        supported
            .map(|(store_id, promise)| (*store_id, promise.life))
            .collect()
    }

    /// Whom another store supports, as it has said last.
    pub(crate) fn supported_by(&self, store_id: u64) -> Vec<(u64, u64)> {
        let promise = self.to.get(&store_id);
        promise.map(|it| it.supports.clone()).unwrap_or_default()
    }

    /// Whether a store lives, and has given up that life of another one.
    pub(crate) fn has_given_up(&self, store_id: u64, other: (u64, u64)) -> bool {
        let promise = self.to.get(&store_id);
        promise.is_some_and(|it| it.until.is_some() && !it.supports.contains(&other))
    }
}
