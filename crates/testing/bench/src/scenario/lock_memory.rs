//! The memory usage of in-memory pessimistic locks and of lock waiters.

use std::hint::black_box;

use super::line::{Line, Target};
use crate::lab::Lab;
use crate::target::{Pending, Store, bytes_of_thread, key};

/// The maximum bytes per lock or waiter.
const GOAL: f64 = 400.0;

/// One hot key, or a distinct key per request.
#[derive(Clone, Copy)]
enum Keys {
    One,
    Own,
}

impl Keys {
    fn key(self, number: u64) -> Vec<u8> {
        match self {
            Keys::One => key(b'l', 0),
            Keys::Own => key(b'l', number),
        }
    }
}

/// Locks every key in memory and returns the bytes per lock.
fn hold_all(store: &Store, keys: Keys, count: u64) -> anyhow::Result<Option<f64>> {
    let before = bytes_of_thread();
    for number in 0..count {
        store.run(store.lock(&keys.key(number), 1)?)?;
    }
    Ok(each(before, bytes_of_thread(), count, 0))
}

/// Queues `count` waiters and returns the bytes per waiter, excluding the caller's future.
fn let_wait(store: &Store, keys: Keys, count: u64) -> anyhow::Result<Option<f64>> {
    let mut waiting: Vec<Pending> = Vec::with_capacity(usize::try_from(count)?);
    let before = bytes_of_thread();
    let mut polled = 0;
    for number in 0..count {
        let mut request = store.lock(&keys.key(number), 2 + number)?;
        polled += allocated_bytes(size_of_val(&*request));
        let response = store.begin(&mut request);
        anyhow::ensure!(response.is_none(), "{response:?} for a key that is locked");
        waiting.push(request);
    }
    Ok(each(before, bytes_of_thread(), count, polled))
}

/// Returns what an allocation of `size` takes, which the allocator rounds up to a size class.
fn allocated_bytes(size: usize) -> u64 {
    let before = bytes_of_thread().unwrap_or(0);
    let _allocation = black_box(Vec::<u8>::with_capacity(size));

    bytes_of_thread().unwrap_or(0).wrapping_sub(before)
}

fn each(before: Option<u64>, after: Option<u64>, count: u64, beside: u64) -> Option<f64> {
    let taken = after?.saturating_sub(before?).saturating_sub(beside);
    Some(taken as f64 / count as f64)
}

pub(super) fn lock_memory(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "lock-memory";
    let locks = lab.settings.locks;
    let found = lab.progress.during(
        &format!("{SCENARIO}: lock {locks} keys, and wait"),
        || {
            let own = Store::new()?;
            let lock = hold_all(&own, Keys::Own, locks)?;
            let of_own = let_wait(&own, Keys::Own, locks)?;
            let one = Store::new()?;
            hold_all(&one, Keys::One, 1)?;
            Ok([lock, let_wait(&one, Keys::One, locks)?, of_own])
        },
        |found| format!("{found:.0?} bytes each"),
    )?;
    let [lock, of_one, of_own] = found;
    let line = |what: String, bytes: Option<f64>, remark: &str| {
        let line = Line::new(SCENARIO, what);
        match bytes {
            Some(bytes) => line.value(bytes, "bytes").remark(remark),
            None => line.remark("the allocator is not jemalloc"),
        }
    };
    Ok(vec![
        line(
            format!("memory per in-memory pessimistic lock, {locks} locks"),
            lock,
            "16-byte keys; includes allocator rounding",
        )
        .target(Target::AtMost(GOAL)),
        line(
            format!("memory per lock waiter, {locks} waiters on one key"),
            of_one,
            "first lock of its transaction; excludes the future of the RPC",
        )
        .target(Target::AtMost(GOAL)),
        line(
            format!("memory per lock waiter, {locks} waiters on distinct keys"),
            of_own,
            "includes one wait queue per key",
        ),
    ])
}
