//! Random histories against a naive model: a list that is searched from the start each time.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

/// A step of a random history.
#[derive(Clone, Debug)]
enum Step {
    Park {
        key: u8,
        start_ts: u64,
        resume: bool,
        shared: bool,
        timeout: u64,
        /// It finds the key free, and waits only if it is the turn of others.
        behind: bool,
    },
    Release(u8),
    Acquired(u8, u64),
    GiveUp(u8, u64),
    Deadlock(u8, u64),
    Advance(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    let park = (0..3_u8, 1..9_u64, flags, 1..60_u64);
    prop_oneof![
        4 => park.prop_map(|(key, start_ts, (resume, shared, behind), timeout)| Step::Park {
            key, start_ts, resume, shared, timeout, behind,
        }),
        3 => (0..3_u8).prop_map(Step::Release),
        1 => (0..3_u8, 1..15_u64).prop_map(|(key, ts)| Step::Acquired(key, ts)),
        1 => (0..3_u8, 1..9_u64).prop_map(|(key, ts)| Step::GiveUp(key, ts)),
        1 => (0..3_u8, 1..9_u64).prop_map(|(key, ts)| Step::Deadlock(key, ts)),
        2 => (1..40_u64).prop_map(Step::Advance),
    ]
}

/// A waiter as the naive model sees it: a row in a list.
#[derive(Clone, Debug)]
struct Row {
    id: u64,
    key: u8,
    start_ts: u64,
    resume: bool,
    shared: bool,
    overtaken: bool,
    until: u64,
}

/// The model's delayed wake-up after a release.
#[derive(Clone, Debug)]
struct Delay {
    key: u8,
    at: u64,
    /// Waiters with smaller ids were queued at the release.
    below: u64,
    wakes: bool,
    resume_one: bool,
    /// Start timestamps, and whether they were overtaken.
    woken: Vec<(u64, bool)>,
}

/// A list that is searched from the start each time.
#[derive(Default)]
struct Model {
    rows: Vec<Row>,
    delays: Vec<Delay>,
    /// The held keys and their holders.
    held: BTreeMap<u8, u64>,
    now: u64,
}

impl Model {
    fn first(&self, key: u8) -> Option<usize> {
        let mine = self
            .rows
            .iter()
            .enumerate()
            .filter(|(_, row)| row.key == key);
        mine.min_by_key(|(_, row)| (row.start_ts, row.id))
            .map(|(at, _)| at)
    }

    fn is_turn_of_others(&self, key: u8, start_ts: u64) -> bool {
        let woken = self.delays.iter().filter(|delay| delay.key == key);
        let entitled: Vec<_> = woken
            .flat_map(|delay| &delay.woken)
            .filter(|(_, overtaken)| *overtaken)
            .map(|(of, _)| *of)
            .collect();
        !self.held.contains_key(&key) && !entitled.is_empty() && !entitled.contains(&start_ts)
    }

    fn park(&mut self, mut row: Row) {
        for delay in self.delays.iter_mut().filter(|delay| delay.key == row.key) {
            row.overtaken |= delay.woken.iter().any(|(of, _)| *of == row.start_ts);
            delay.woken.retain(|(of, _)| *of != row.start_ts);
        }
        self.rows.push(row);
    }

    fn acquired(&mut self, key: u8, start_ts: u64) {
        self.held.insert(key, start_ts);
        for delay in self.delays.iter_mut().filter(|delay| delay.key == key) {
            delay.wakes = false;
            delay.woken.retain(|(of, _)| *of != start_ts);
        }
        self.forget_delays();
    }

    fn give_up(&mut self, key: u8, start_ts: u64, next_id: u64) -> Vec<u64> {
        let before = self.is_turn_of_others(key, u64::MAX);
        for delay in self.delays.iter_mut().filter(|delay| delay.key == key) {
            delay
                .woken
                .retain(|(of, overtaken)| *of != start_ts || !overtaken);
        }
        let after = self.is_turn_of_others(key, u64::MAX);
        let woken = if before && !after {
            self.release(key, next_id)
        } else {
            Vec::new()
        };
        self.forget_delays();
        woken
    }

    fn release(&mut self, key: u8, next_id: u64) -> Vec<u64> {
        self.held.remove(&key);
        let mut popped: Vec<Row> = Vec::new();
        while let Some(at) = self.first(key) {
            let joins = |first: &Row| first.shared && self.rows[at].shared;
            if !popped.first().is_none_or(joins) {
                break;
            }
            popped.push(self.rows.remove(at));
        }
        let mut rest = self.rows.iter().filter(|row| row.key == key).peekable();
        let resume_one = popped.iter().all(|row| !row.resume);
        let wakes = rest.peek().is_some() && (resume_one || rest.any(|row| !row.resume));
        let now_woken = popped.iter().filter(|row| !row.resume);
        let now_woken: Vec<_> = now_woken.map(|row| (row.start_ts, row.overtaken)).collect();
        if !popped.is_empty() && (wakes || !now_woken.is_empty()) {
            let before = self.delays.iter().position(|delay| delay.key == key);
            let before = before.map(|at| self.delays.remove(at).woken);
            let mut woken = before.unwrap_or_default();
            woken.extend(now_woken);
            let too_many = woken.len().saturating_sub(key_queue::WOKEN_MAX);
            drop(woken.drain(..too_many));
            self.delays.push(Delay {
                key,
                at: self.now + DELAY.as_millis() as u64,
                below: next_id,
                wakes,
                resume_one,
                woken,
            });
        }
        self.forget_delays();
        popped.iter().map(|row| row.id).collect()
    }

    /// In the model, the waiters that hold no lock yet are the resumable ones.
    fn edges(&self) -> BTreeSet<(u64, u64, u64)> {
        let edge = |row: &Row| {
            let holder = *self.held.get(&row.key)?;
            let hash = key_hash(row.key.to_string().as_bytes());
            (!row.resume && holder != row.start_ts).then_some((row.start_ts, holder, hash))
        };
        self.rows.iter().filter_map(edge).collect()
    }

    fn forget_delays(&mut self) {
        let rows = &self.rows;
        self.delays
            .retain(|delay| !delay.woken.is_empty() || rows.iter().any(|row| row.key == delay.key));
    }

    /// Fires the delays and timeouts up to `self.now`, those of one instant in the order of their
    /// numbers.
    fn tick(&mut self, next_id: u64) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let (mut woken, mut late) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let timeout = self.rows.iter().filter(|row| row.until <= self.now);
            let timeout = timeout.map(|row| (row.until, row.id)).min();
            let delay = self.delays.iter().filter(|delay| delay.at <= self.now);
            let delay = delay.map(|delay| (delay.at, delay.below)).min();
            match (timeout, delay) {
                (None, None) => return (woken, late),
                (Some(first), delay) if delay.is_none_or(|delay| first < delay) => {
                    self.rows.retain(|row| row.id != first.1);
                    late.insert(first.1);
                }
                (_, Some(first)) => {
                    let is_first = |delay: &Delay| (delay.at, delay.below) == first;
                    let at = self.delays.iter().position(is_first).unwrap();
                    woken.extend(self.wake_delayed(at, next_id));
                }
                (Some(_), None) => unreachable!("taken above"),
            }
            self.forget_delays();
        }
    }

    fn wake_delayed(&mut self, at: usize, next_id: u64) -> Vec<u64> {
        let missed = self.is_turn_of_others(self.delays[at].key, u64::MAX);
        let delay = self.delays.remove(at);
        let mut mine: Vec<_> = self
            .rows
            .iter()
            .filter(|row| row.key == delay.key)
            .collect();
        mine.sort_by_key(|row| (row.start_ts, row.id));
        let mut ids = Vec::new();
        let were_there = mine.into_iter().filter(|row| row.id < delay.below);
        for row in were_there.filter(|_| delay.wakes) {
            match (row.resume, delay.resume_one) {
                (false, _) => ids.push(row.id),
                (true, true) => {
                    ids.push(row.id);
                    break;
                }
                (true, false) => {}
            }
        }
        self.rows.retain(|row| !ids.contains(&row.id));
        if missed {
            ids.extend(self.release(delay.key, next_id));
        }
        ids
    }
}

fn ids(waiters: &[(Waiter<u64>, ReleasedLock)]) -> impl Iterator<Item = u64> + '_ {
    waiters.iter().map(|(waiter, _)| waiter.wait.payload)
}

fn all_woken(effects: &Effects<u64>) -> BTreeSet<u64> {
    ids(&effects.retry).chain(ids(&effects.resume)).collect()
}

/// Applies one step to the queues and the model. Returns the woken and the timed-out waiters.
fn both(
    world: &mut World,
    model: &mut Model,
    next_id: &mut u64,
    step: Step,
) -> [(BTreeSet<u64>, BTreeSet<u64>); 2] {
    *next_id += 1;
    let id = *next_id;
    let now = world.time.now();
    let none = BTreeSet::new;
    match step {
        Step::Park {
            key: k,
            start_ts,
            resume,
            shared,
            timeout,
            behind,
        } => {
            let (name, key) = (k.to_string(), key(&k.to_string()));
            let waits = !behind || model.is_turn_of_others(k, start_ts);
            let turn = world.queues.is_turn_of_others(&key, start_ts.into());
            assert_eq!(turn, model.is_turn_of_others(k, start_ts));
            if waits {
                let mode = if resume {
                    WakeUpMode::Resume
                } else {
                    WakeUpMode::Retry
                };
                let mut wait = world.wait(start_ts, mode);
                wait.shared = shared;
                wait.first_lock = resume;
                wait.until = wait.since + Duration::from_millis(timeout);
                wait.payload = id;
                if behind {
                    let effects = world.queues.enqueue_behind(&key, wait);
                    drop(world.apply(effects));
                } else {
                    model.held.insert(k, 5);
                    drop(world.enqueue(&name, wait));
                }
                model.park(Row {
                    id,
                    key: k,
                    start_ts,
                    resume,
                    shared,
                    overtaken: false,
                    until: model.now + timeout,
                });
            }
            [(none(), none()), (none(), none())]
        }
        Step::Release(k) => {
            let effects = world.release(5, &k.to_string());
            let expected = model.release(k, id).into_iter().collect();
            [(all_woken(&effects), none()), (expected, none())]
        }
        Step::Acquired(k, ts) => {
            world.acquire(ts, &k.to_string());
            model.acquired(k, ts);
            [(none(), none()), (none(), none())]
        }
        Step::GiveUp(k, ts) => {
            let key = key(&k.to_string());
            let effects = world.queues.give_up_turn(now, &key, ts.into());
            let effects = world.apply(effects);
            let expected = model.give_up(k, ts, id).into_iter().collect();
            [(all_woken(&effects), none()), (expected, none())]
        }
        Step::Deadlock(k, ts) => {
            let key = key(&k.to_string());
            let (taken, forget) = world.queues.take(&key, ts.into(), 5.into());
            world.forget(&forget);
            let got = taken.iter().map(|waiter| waiter.wait.payload).collect();
            let in_vain = model.held.get(&k) == Some(&5);
            let gone = |row: &Row| in_vain && row.key == k && row.start_ts == ts;
            let expected = model.rows.iter().filter(|row| gone(row));
            let expected = expected.map(|row| row.id).collect();
            model.rows.retain(|row| !gone(row));
            model.forget_delays();
            [(got, none()), (expected, none())]
        }
        Step::Advance(ms) => {
            let effects = world.advance(Duration::from_millis(ms));
            model.now += ms;
            let got = (all_woken(&effects), late(&effects).into_iter().collect());
            [got, model.tick(id)]
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    /// In any history, each waiter leaves once, at the time and for the reason that the model
    /// predicts.
    #[test]
    fn histories_agree_with_a_list(steps in proptest::collection::vec(step(), 1..80)) {
        let mut world = World::new(usize::MAX);
        let mut model = Model::default();
        let mut next_id = 0;
        for step in steps {
            let [got, expected] = both(&mut world, &mut model, &mut next_id, step);
            prop_assert_eq!(got, expected);
            prop_assert_eq!(&world.edges, &model.edges());
            world.queues.check_invariants();
            prop_assert_eq!(world.queues.len(), model.rows.len());
        }
        // Each turn that is missed wakes one more.
        for _ in 0..=model.rows.len() + 1 {
            drop(world.advance(Duration::from_secs(60)));
        }
        prop_assert_eq!((world.queues.keys(), world.queues.bytes()), (0, 0));
        prop_assert_eq!(world.queues.next_deadline(), None);
    }
}
