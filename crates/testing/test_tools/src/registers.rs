//! A linearizability checker for one register, based only on what the clients observed.
//!
//! Every write has a unique value. A read must not return a rejected write, or a value that no
//! client wrote. It must not return a stale write either: one that ended before a newer write
//! began, if the newer write was known to have taken effect before the read began. This is
//! linearizability as far as a single read can show.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
struct Write {
    began: u64,
    /// When the client received the acknowledgement, if it ever did.
    ended: Option<u64>,
    rejected: bool,
    /// When the write was first known to have taken effect: by its acknowledgement, or by the end
    /// of a read that returned it.
    seen: Option<u64>,
}

/// The history of one register. Times are step numbers of a run.
#[derive(Debug)]
pub struct Register {
    writes: BTreeMap<u64, Write>,
}

impl Default for Register {
    fn default() -> Self {
        let nothing = Write {
            began: 0,
            ended: Some(0),
            rejected: false,
            seen: Some(0),
        };
        Register {
            writes: BTreeMap::from([(0, nothing)]),
        }
    }
}

impl Register {
    /// Records the start of a write and returns the value to write.
    pub fn begin(&mut self, now: u64) -> u64 {
        let value = self.writes.len() as u64;
        let write = Write {
            began: now,
            ended: None,
            rejected: false,
            seen: None,
        };
        self.writes.insert(value, write);
        value
    }

    /// Records that the write of `value` was acknowledged.
    pub fn done(&mut self, value: u64, now: u64) {
        let write = self.writes.get_mut(&value).unwrap();
        write.ended = Some(now);
        write.seen.get_or_insert(now);
    }

    /// Records that the write of `value` was rejected and will never take effect.
    pub fn rejected(&mut self, value: u64) {
        self.writes.get_mut(&value).unwrap().rejected = true;
    }

    /// Records a read that returned `value`, where 0 is the initial value. Returns the anomaly, if
    /// any.
    pub fn read(&mut self, value: u64, began: u64, now: u64) -> Option<String> {
        let Some(&found) = self.writes.get(&value) else {
            return Some(format!("{value} was never written, but a read returned it"));
        };
        if found.rejected {
            return Some(format!("{value} was rejected, but a read returned it"));
        }
        let newer = self.writes.iter().find(|(_, newer)| {
            newer.seen.is_some_and(|seen| seen < began)
                && found.ended.is_some_and(|ended| ended < newer.began)
        });
        if let Some((newer, write)) = newer {
            return Some(format!(
                "a read from {began} on finds {value} of {found:?}, but {newer} was there: {write:?}"
            ));
        }
        let write = self.writes.get_mut(&value)?;
        write.seen.get_or_insert(now);
        None
    }
}

#[test]
fn stale_and_rejected_values_are_found() {
    let mut register = Register::default();
    assert_eq!(register.begin(1), 1);
    assert_eq!(register.read(0, 2, 3), None);
    assert_eq!(register.read(1, 2, 3), None);
    // A read has returned 1, so no later read may return an older value.
    assert!(register.read(0, 4, 5).is_some());
    register.done(1, 6);
    let second = register.begin(7);
    register.done(second, 8);
    // A read that began before the second write ended may find either.
    assert_eq!(register.read(1, 8, 9), None);
    assert!(register.read(1, 9, 10).is_some());
    let third = register.begin(11);
    register.rejected(third);
    assert!(register.read(third, 12, 13).is_some());
}

#[test]
fn value_that_was_never_written_is_found() {
    let mut register = Register::default();

    assert!(register.read(7, 1, 2).is_some());
}
