//! What one store knows of the others, for everybody in it.
//!
//! 1. A store notes the time and asks another for its support. That one promises it, from the moment at which it was asked,
//!    and names the generation of its promise. The first counts on it from the time that it has noted.
//! 2. A promise that is not renewed runs out. It counts until that is noted here, which may be later but never earlier, and
//!    the next promise has another generation. So whoever rests on the old one is never deceived by the new one.
//! 3. Those who rest on promises and those who gave them look at the same record, under one lock, however many threads there
//!    are.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Instant;

use crate::backing::{Backer, Backing};
use crate::messages::{Answer, Beat};
use crate::settings::Settings;
use crate::support::Support;

/// A store that is busy with one thing for longer leads nothing any more. Disks take their time, now and then.
const STUCK: Duration = Duration::from_millis(1_500);

/// What has changed since somebody has asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct News {
    /// Stores that this one supports no longer, each with the life that has ended: what it has led may be led by others.
    pub given_up: BTreeSet<(u64, u64)>,
    /// Stores that promise something else than before, or nothing: what rested on that has to be renewed.
    pub changed: BTreeSet<u64>,
}

type Listener = Box<dyn Fn() + Send + Sync>;

/// See the module.
pub struct Liveness {
    store_id: u64,
    life: u64,
    settings: Settings,
    known: Mutex<Known>,
    /// When the store has begun what it is doing; 0 while it waits for something to do.
    busy_since: AtomicU64,
    listener: Mutex<Option<Listener>>,
}

#[derive(Default)]
struct Known {
    support: Support,
    backing: Backing,
    news: News,
    /// Others do not know yet that this store supports somebody no longer.
    is_urgent: bool,
}

impl Known {
    fn expire(&mut self, now: Instant) -> bool {
        let given_up = self.support.expire(now);
        self.is_urgent |= !given_up.is_empty();
        let lost = self.backing.expire(now);
        let is_news = !given_up.is_empty() || !lost.is_empty();
        self.news.given_up.extend(given_up);
        self.news.changed.extend(lost);
        is_news
    }
}

impl Liveness {
    /// A store that begins a life, with a number that no other one has had.
    #[must_use]
    pub fn new(store_id: u64, life: u64, settings: Settings) -> Self {
        Liveness {
            store_id,
            life,
            settings,
            known: Mutex::default(),
            busy_since: AtomicU64::new(0),
            listener: Mutex::default(),
        }
    }

    /// The store.
    pub fn store_id(&self) -> u64 {
        self.store_id
    }

    /// Its life.
    pub fn life(&self) -> u64 {
        self.life
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Calls `listener` whenever there is something for [`news`](Self::news), on the thread that has noticed.
    pub fn listen(&self, listener: impl Fn() + Send + Sync + 'static) {
        *self.listener.lock() = Some(Box::new(listener));
    }

    /// What has changed since the last call.
    pub fn news(&self) -> News {
        std::mem::take(&mut self.known.lock().news)
    }

    fn tell(&self) {
        if let Some(listener) = &*self.listener.lock() {
            listener();
        }
    }

    /// Asks only these stores for their support from now on: those that share regions with this one.
    pub fn ask_only(&self, stores: &[u64]) {
        self.known.lock().backing.ask_only(stores);
    }

    pub(crate) fn asked(&self) -> Vec<u64> {
        self.known.lock().backing.asked()
    }

    /// Notices what has run out.
    pub fn expire(&self, now: Instant) {
        let is_news = self.known.lock().expire(now);
        if is_news {
            self.tell();
        }
    }

    /// Whether others should hear at once whom this store supports, and have not yet.
    pub(crate) fn take_urgent(&self) -> bool {
        std::mem::take(&mut self.known.lock().is_urgent)
    }

    pub(crate) fn next_end(&self) -> Option<Instant> {
        self.known.lock().support.next_end()
    }

    /// The next beat to a store. The time has to be read before.
    pub fn beat(&self, to: u64) -> Beat {
        let mut known = self.known.lock();
        let (number, answered) = known.backing.next_beat(to);
        Beat {
            store_id: self.store_id,
            life: self.life,
            number,
            answered,
            promise: self.settings.promise,
            supports: known.support.supported(),
        }
    }

    /// Another store asks for support. The time has to be read after the beat has come.
    pub fn heard(&self, beat: &Beat, now: Instant) -> Answer {
        let mut known = self.known.lock();
        let mut is_news = known.expire(now);
        let before = known.support.supported_by(beat.store_id);
        let generation = known.support.beat(beat, now);
        // Whoever waits for others to give a store up may go on.
        is_news |= before.iter().any(|it| !beat.supports.contains(it));
        drop(known);
        if is_news {
            self.tell();
        }
        Answer {
            life: self.life,
            generation,
        }
    }

    /// Another store has answered the beat of that number, which was sent after `asked`.
    pub fn answered(&self, store_id: u64, number: u64, asked: Instant, answer: Answer) {
        let until = asked + self.settings.counted();
        let mut known = self.known.lock();
        let is_new = known.backing.answered(store_id, number, answer, until);
        if is_new {
            known.news.changed.insert(store_id);
        }
        drop(known);
        if is_new {
            self.tell();
        }
    }

    /// Another store does not know what a beat is.
    pub fn is_foreign_to(&self, store_id: u64) {
        self.known.lock().backing.foreign(store_id);
    }

    /// Whether a store has said so.
    pub fn is_foreign(&self, store_id: u64) -> bool {
        self.known.lock().backing.is_foreign(store_id)
    }

    /// What that life of a store is promised. It may have run out a moment ago, without anybody having noticed.
    pub fn promised_to(&self, store_id: u64, life: u64) -> Option<Answer> {
        let (supported, generation) = self.known.lock().support.promised_to(store_id)?;
        (supported == life).then_some(Answer {
            life: self.life,
            generation,
        })
    }

    /// Whether a store was heard before, and has fallen silent.
    pub fn is_silent(&self, store_id: u64) -> bool {
        self.known.lock().support.has_run_out(store_id)
    }

    /// The stores that are asked for their support and give none, but for those that know no beats.
    pub fn lacking(&self) -> BTreeSet<u64> {
        self.known.lock().backing.lacking()
    }

    /// Whether a store is still promised what it was.
    pub fn keeps(&self, store_id: u64, promise: Answer) -> bool {
        let promised = self.known.lock().support.promised_to(store_id);
        promised.is_some_and(|(_, generation)| {
            Answer {
                life: self.life,
                generation,
            } == promise
        })
    }

    /// The promise of another store that somebody there rests on, if it still renews it.
    pub fn backer(&self, store_id: u64, promise: Answer) -> Option<Backer> {
        self.known.lock().backing.backer(store_id, promise)
    }

    /// Whether a store could vote for others than those who led in that life of `other`: it lives, and supports that no longer.
    pub fn has_given_up(&self, store_id: u64, other: (u64, u64)) -> bool {
        let known = self.known.lock();
        if store_id == self.store_id {
            let supported = known.support.promised_to(other.0);
            return supported.is_none_or(|(life, _)| life != other.1);
        }
        known.support.has_given_up(store_id, other)
    }

    /// The store begins to work on something. A store that is stuck with it does not ask for support.
    pub fn begin(&self, now: Instant) {
        self.busy_since.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// It has done that.
    pub fn end(&self) {
        self.busy_since.store(0, Ordering::Relaxed);
    }

    /// Whether it has been at the same for too long: its disk hangs, or is full.
    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        let since = self.busy_since.load(Ordering::Relaxed);
        since > 0 && u128::from(now.as_nanos().saturating_sub(since)) > STUCK.as_nanos()
    }
}
