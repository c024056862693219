//! Latches: commands that touch the same key run one after the other, in order of arrival.
//!
//! This is plain state that never blocks. `acquire` returns whether a command holds all of its
//! latches, and otherwise leaves a caller-defined token `W` in the queue; `release` returns the
//! tokens of the next owners.
//!
//! 1. A latch, or slot, is identified by the full 64-bit hash of its key. Two keys with the same
//!    hash exclude each other needlessly but harmlessly, once in 2^64 pairs. With fewer slots,
//!    large commands would wait for each other whatever their keys: two commands of 1,000 keys each
//!    form a million pairs.
//! 2. A command acquires its slots in ascending order and stops at the first one that it does not
//!    own. A command that waits in slot `s` owns only slots below `s`, so the wait graph has no
//!    cycle.
//! 3. A slot's queue is FIFO, and `release` makes the next waiter the owner *before* it is woken,
//!    so no later arrival can overtake it.
//! 4. A command waits in at most one slot at a time, so a release wakes exactly the next waiter of
//!    each slot.
//! 5. A poisoned slot ([`Latches::poison`]) has no queue: a command that needs it fails instead of
//!    waiting.
//!
//! Slots are stored in a sharded table, and exist only while they are owned: there is no global
//! lock, and no memory use when idle.
//!
//! Must never: block, run the caller's code under a shard lock (except to create a token), or lose
//! a slot when a command is dropped halfway (`release` works in any state).

use std::collections::HashMap;
use std::collections::VecDeque;
use std::hash::BuildHasherDefault;
use std::hash::DefaultHasher;
use std::hash::Hash;
use std::hash::Hasher;

#[cfg(test)]
use interleave::Mutex;
#[cfg(not(test))]
use parking_lot::Mutex;

/// With so many shards two commands rarely meet on one mutex.
const SHARDS_MAX: usize = 256;
const _: () = assert!(SHARDS_MAX.is_power_of_two());

/// The owner of poisoned slots, which are never released. Command ids count from zero.
const POISONED: u64 = u64::MAX;

#[derive(Debug)]
struct Queue<W> {
    owner: u64,
    waiting: VecDeque<(u64, W)>,
}

type Shard<W> = Mutex<HashMap<u64, Queue<W>, BuildHasherDefault<DefaultHasher>>>;

/// The latches that one command needs, and its progress in acquiring them.
#[derive(Debug)]
pub(crate) struct LatchSet {
    /// Ascending, without duplicates.
    slots: Vec<u64>,
    /// `slots[..owned]` are owned. When smaller than `slots.len()` after an `acquire`, the command
    /// waits in `slots[owned]`.
    owned: usize,
    /// Whether the command is in the queue of `slots[owned]`, waiting or made its owner.
    queued: bool,
    /// Whether `slots[owned]` is poisoned.
    poisoned: bool,
}

impl LatchSet {
    /// Returns whether every latch is held.
    pub(crate) fn is_complete(&self) -> bool {
        self.owned == self.slots.len()
    }

    /// Returns whether the last `acquire` met a poisoned latch, which will never be released. No
    /// token was queued for it.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.poisoned
    }
}

/// The latches of a store.
#[derive(Debug)]
pub(crate) struct Latches<W> {
    /// A power of two.
    shards: Box<[Shard<W>]>,
}

impl<W> Latches<W> {
    /// Creates a latch table with `shards` shards, rounded up to a power of two and at most 256.
    pub(crate) fn new(shards: usize) -> Self {
        let shards = shards.clamp(1, SHARDS_MAX).next_power_of_two();
        Self {
            shards: (0..shards).map(|_| Mutex::default()).collect(),
        }
    }

    /// Returns the latch set for `keys`: hashed, sorted and deduplicated.
    pub(crate) fn set_for<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> LatchSet {
        let mut slots: Vec<u64> = keys.into_iter().map(hash).collect();
        slots.sort_unstable();
        slots.dedup();
        LatchSet {
            slots,
            owned: 0,
            queued: false,
            poisoned: false,
        }
    }

    /// Acquires as many of the remaining latches as possible for command `id`, and returns whether
    /// it holds all of them. Otherwise the command waits in one queue with a token from `token`,
    /// and calls again once a `release` has returned that token. A spurious call is harmless.
    pub(crate) fn acquire(
        &self,
        set: &mut LatchSet,
        id: u64,
        mut token: impl FnMut() -> W,
    ) -> bool {
        while let Some(&slot) = set.slots.get(set.owned) {
            let mut shard = self.shard(slot).lock();
            match shard.get_mut(&slot) {
                None => {
                    shard.insert(
                        slot,
                        Queue {
                            owner: id,
                            waiting: VecDeque::new(),
                        },
                    );
                }
                Some(queue) if queue.owner == id => {}
                Some(queue) => {
                    set.poisoned = queue.owner == POISONED;
                    if !(set.queued || set.poisoned) {
                        queue.waiting.push_back((id, token()));
                        set.queued = true;
                    }
                    return false;
                }
            }
            set.owned += 1;
            set.queued = false;
        }
        true
    }

    /// Gives up everything that command `id` holds or waits for, and returns the tokens of the new
    /// owners.
    pub(crate) fn release(&self, set: &mut LatchSet, id: u64) -> Vec<W> {
        let mut woken = Vec::new();
        let entered = (set.owned + 1).min(set.slots.len());
        for &slot in &set.slots[..entered] {
            let mut shard = self.shard(slot).lock();
            let Some(queue) = shard.get_mut(&slot) else {
                continue;
            };
            if queue.owner != id {
                // Waiters that give up are usually the oldest, so they are found and removed at the
                // front.
                let place = queue.waiting.iter().position(|(waiter, _)| *waiter == id);
                place.and_then(|place| queue.waiting.remove(place));
                continue;
            }
            match queue.waiting.pop_front() {
                Some((next, token)) => {
                    queue.owner = next;
                    woken.push(token);
                }
                None => {
                    shard.remove(&slot);
                }
            }
        }
        set.slots.clear();
        set.owned = 0;
        set.queued = false;
        woken
    }

    /// Poisons all latches of command `id`, so that they stay held until the process exits. Returns
    /// the tokens of their waiters.
    pub(crate) fn poison(&self, set: &mut LatchSet, id: u64) -> Vec<W> {
        assert!(set.is_complete(), "poisoned an incomplete latch set");
        let mut poisoned = Vec::new();
        for slot in set.slots.drain(..) {
            let mut shard = self.shard(slot).lock();
            if let Some(queue) = shard.get_mut(&slot) {
                assert_eq!(queue.owner, id, "poisoned a latch of another command");
                queue.owner = POISONED;
                poisoned.extend(queue.waiting.drain(..).map(|(_, token)| token));
            }
        }
        set.owned = 0;
        poisoned
    }

    /// Transfers the latch of `key` from the complete `set` of command `id` to command `to`.
    /// Returns `None` if it is not in the set, for example because it was already transferred.
    pub(crate) fn split_off(
        &self,
        set: &mut LatchSet,
        id: u64,
        key: &[u8],
        to: u64,
    ) -> Option<LatchSet> {
        assert!(set.is_complete(), "split an incomplete latch set");
        let slot = hash(key);
        let at = set.slots.binary_search(&slot).ok()?;
        let mut shard = self.shard(slot).lock();
        let queue = shard.get_mut(&slot)?;
        assert_eq!(queue.owner, id, "split off a latch of another command");
        queue.owner = to;
        set.slots.remove(at);
        set.owned -= 1;
        Some(LatchSet {
            slots: vec![slot],
            owned: 1,
            queued: false,
            poisoned: false,
        })
    }

    /// Returns whether the latch of `key` is in `set`.
    pub(crate) fn covers(&self, set: &LatchSet, key: &[u8]) -> bool {
        set.slots.binary_search(&hash(key)).is_ok()
    }

    /// Returns the number of slots that are currently owned.
    pub(crate) fn slots_in_use(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    fn shard(&self, slot: u64) -> &Shard<W> {
        // The mask keeps the index below the length, whatever the width of `usize`.
        &self.shards[(slot & (self.shards.len() as u64 - 1)) as usize]
    }
}

fn hash(key: &[u8]) -> u64 {
    // Fixed keys: the same seed must give the same trace.
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod interleavings;

#[cfg(test)]
mod tests {
    use super::*;

    fn acquire(latches: &Latches<u64>, set: &mut LatchSet, id: u64) -> bool {
        latches.acquire(set, id, || id)
    }

    #[test]
    fn same_key_is_first_in_first_out_and_wakes_exactly_the_next() {
        let latches = Latches::new(64);
        let mut sets: Vec<_> = (0..4).map(|_| latches.set_for([b"k".as_slice()])).collect();
        assert!(acquire(&latches, &mut sets[0], 0));
        for id in 1..4 {
            assert!(!acquire(&latches, &mut sets[id as usize], id));
        }
        for id in 0..3 {
            assert_eq!(latches.release(&mut sets[id as usize], id), vec![id + 1]);
            assert!(acquire(&latches, &mut sets[id as usize + 1], id + 1));
        }
        assert!(latches.release(&mut sets[3], 3).is_empty());
        assert_eq!(latches.slots_in_use(), 0);
    }

    #[test]
    fn keys_are_sorted_and_deduplicated() {
        let latches: Latches<u64> = Latches::new(1000);
        let set = latches.set_for([b"b".as_slice(), b"a", b"b", b"a"]);
        assert_eq!(set.slots.len(), 2);
        assert!(set.slots.is_sorted());
    }

    #[test]
    fn large_commands_of_different_keys_do_not_wait_for_each_other() {
        for shards in [1, 524_288] {
            let latches = Latches::new(shards);
            let keys = |command: u32| -> Vec<_> {
                let range = command * 1000..(command + 1) * 1000;
                range.map(|n| format!("key{n:08}").into_bytes()).collect()
            };
            let mut sets = Vec::new();
            for command in 0..50 {
                let keys = keys(command);
                let mut set = latches.set_for(keys.iter().map(Vec::as_slice));
                assert_eq!(set.slots.len(), 1000);
                assert!(acquire(&latches, &mut set, command.into()), "{command}");
                sets.push(set);
            }
            assert_eq!(latches.slots_in_use(), 50_000);
            for (command, mut set) in sets.into_iter().enumerate() {
                assert!(latches.release(&mut set, command as u64).is_empty());
            }
            assert_eq!(latches.slots_in_use(), 0);
        }
    }

    #[test]
    fn newcomer_cannot_overtake_the_woken() {
        let latches = Latches::new(64);
        let mut first = latches.set_for([b"k".as_slice()]);
        let mut second = latches.set_for([b"k".as_slice()]);
        let mut newcomer = latches.set_for([b"k".as_slice()]);
        assert!(acquire(&latches, &mut first, 1));
        assert!(!acquire(&latches, &mut second, 2));
        assert_eq!(latches.release(&mut first, 1), vec![2]);
        // 2 owns the slot although it has not run yet.
        assert!(!acquire(&latches, &mut newcomer, 3));
        assert!(acquire(&latches, &mut second, 2));
    }

    #[test]
    fn transferred_latch_keeps_its_queue() {
        let latches = Latches::new(1 << 20);
        let mut both = latches.set_for([b"a".as_slice(), b"b"]);
        let mut waiting = latches.set_for([b"a".as_slice()]);
        assert!(acquire(&latches, &mut both, 1));
        assert!(!acquire(&latches, &mut waiting, 2));
        let mut given = latches.split_off(&mut both, 1, b"a", 3).unwrap();
        assert!(latches.split_off(&mut both, 1, b"a", 4).is_none());
        assert!(latches.covers(&given, b"a") && !latches.covers(&both, b"a"));
        assert!(latches.release(&mut both, 1).is_empty());
        assert!(!acquire(&latches, &mut waiting, 2), "3 has it now");
        assert_eq!(latches.release(&mut given, 3), vec![2]);
        assert!(acquire(&latches, &mut waiting, 2));
        assert!(latches.release(&mut waiting, 2).is_empty());
        assert_eq!(latches.slots_in_use(), 0);
    }

    #[test]
    fn crossing_commands_do_not_deadlock() {
        let latches = Latches::new(1 << 20);
        let mut ab = latches.set_for([b"a".as_slice(), b"b"]);
        let mut ba = latches.set_for([b"b".as_slice(), b"a"]);
        assert!(acquire(&latches, &mut ab, 1));
        assert!(!acquire(&latches, &mut ba, 2));
        assert_eq!(latches.release(&mut ab, 1), vec![2]);
        assert!(acquire(&latches, &mut ba, 2));
        assert!(ba.is_complete());
    }

    #[test]
    fn dropped_waiter_leaves_the_queue_and_dropped_owner_passes_on() {
        let latches = Latches::new(64);
        let mut a = latches.set_for([b"k".as_slice()]);
        let mut b = latches.set_for([b"k".as_slice()]);
        let mut c = latches.set_for([b"k".as_slice()]);
        assert!(acquire(&latches, &mut a, 1));
        assert!(!acquire(&latches, &mut b, 2));
        assert!(!acquire(&latches, &mut c, 3));
        // 2 goes away while it waits.
        assert!(latches.release(&mut b, 2).is_empty());
        assert_eq!(latches.release(&mut a, 1), vec![3]);
        // 3 was made the owner and goes away before it noticed.
        assert!(latches.release(&mut c, 3).is_empty());
        assert_eq!(latches.slots_in_use(), 0);
    }

    #[test]
    fn poisoned_latch_has_no_waiters() {
        let latches = Latches::new(64);
        let mut keeper = latches.set_for([b"a".as_slice(), b"b"]);
        let mut waiting = latches.set_for([b"a".as_slice()]);
        let mut late = latches.set_for([b"b".as_slice()]);
        assert!(acquire(&latches, &mut keeper, 1));
        assert!(!acquire(&latches, &mut waiting, 2) && !waiting.is_poisoned());
        assert_eq!(latches.poison(&mut keeper, 1), vec![2]);
        assert!(latches.release(&mut keeper, 1).is_empty());
        for (id, set) in [(2, &mut waiting), (3, &mut late)] {
            assert!(!acquire(&latches, set, id) && set.is_poisoned());
            assert!(latches.release(set, id).is_empty());
        }
        assert_eq!(latches.slots_in_use(), 2);
        let mut other = latches.set_for([b"c".as_slice()]);
        assert!(acquire(&latches, &mut other, 4));
    }

    #[test]
    fn acquiring_again_without_being_woken_is_harmless() {
        let latches = Latches::new(64);
        let mut a = latches.set_for([b"k".as_slice()]);
        let mut b = latches.set_for([b"k".as_slice()]);
        assert!(acquire(&latches, &mut a, 1));
        assert!(!acquire(&latches, &mut b, 2));
        assert!(!acquire(&latches, &mut b, 2));
        assert_eq!(latches.release(&mut a, 1), vec![2]);
        assert!(latches.release(&mut b, 2).is_empty());
    }
}
