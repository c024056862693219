//! Checkers that compare what the clients of a killed server know with the data after its restart.
//!
//! 1. A client records an operation *before* it sends it: from then on it may have been applied.
//! 2. It records the acknowledgement when that arrives: from then on it must have been applied.
//! 3. At the kill, some operations are recorded but not acknowledged. They are in doubt: each may
//!    be applied or not, but never partly.
//! 4. After the restart everything is read, checked and then *settled*: an operation that was in
//!    doubt and was not found must not appear later.
//!
//! Each key of [`Registers`] has one writer, which stops after a failure. At most its last
//! operation is in doubt, so "the last acknowledged value or a later one" is an exact check.
//! Counters have many writers; for them the sum is bounded.
//!
//! The checkers use no clock and no IO, and their tests feed them invalid histories.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};

/// A value, or `None` for a missing key.
pub type Value = Option<Vec<u8>>;

/// Keys, each with one writer. A register may stand for several keys that only ever change
/// together.
#[derive(Debug, Default)]
pub struct Registers {
    registers: BTreeMap<String, Register>,
}

#[derive(Debug, Default)]
struct Register {
    /// The value that a reader must find when no write is in doubt.
    acknowledged: Value,
    /// Later writes that got no response.
    in_doubt: Vec<Value>,
}

impl Registers {
    /// Records that `value` is about to be written; `None` is a deletion.
    pub fn begin(&mut self, name: &str, value: Value) {
        self.registers
            .entry(name.to_owned())
            .or_default()
            .in_doubt
            .push(value);
    }

    /// Records that the latest write was acknowledged.
    ///
    /// # Panics
    ///
    /// Panics if no write was begun.
    pub fn acknowledge(&mut self, name: &str) {
        let register = self
            .registers
            .get_mut(name)
            .expect("acknowledged before it was begun");
        register.acknowledged = register.in_doubt.pop().expect("nothing is in doubt");
        register.in_doubt.clear();
    }

    /// Records that the latest write was rejected and not applied.
    ///
    /// # Panics
    ///
    /// Panics if no write was begun.
    pub fn reject(&mut self, name: &str) {
        let register = self
            .registers
            .get_mut(name)
            .expect("rejected before it was begun");
        register.in_doubt.pop().expect("nothing is in doubt");
    }

    /// Returns the names of all registers.
    pub fn names(&self) -> Vec<String> {
        self.registers.keys().cloned().collect()
    }

    /// Returns the value that a reader must find when no write is in doubt.
    pub fn expected(&self, name: &str) -> Value {
        self.registers
            .get(name)
            .and_then(|register| register.acknowledged.clone())
    }

    /// Checks the values read from the register's keys, and settles the register.
    pub fn check(&mut self, name: &str, found: &[Value]) -> anyhow::Result<()> {
        let register = self.registers.entry(name.to_owned()).or_default();
        let first = found
            .first()
            .with_context(|| format!("{name}: nothing was read"))?;
        if let Some(other) = found.iter().find(|value| *value != first) {
            bail!(
                "{name}: half a transaction: {} beside {}",
                shown(first),
                shown(other)
            );
        }
        let possible = *first == register.acknowledged || register.in_doubt.contains(first);
        ensure!(
            possible,
            "{name}: found {}, acknowledged was {}, in doubt {:?}",
            shown(first),
            shown(&register.acknowledged),
            register.in_doubt.iter().map(shown).collect::<Vec<_>>(),
        );
        register.acknowledged = first.clone();
        register.in_doubt.clear();
        Ok(())
    }
}

/// Formats the start of a value, without its padding.
fn shown(value: &Value) -> String {
    const SHOWN: usize = 40;
    match value {
        None => "nothing".to_owned(),
        Some(bytes) => {
            let head = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN)]).into_owned();
            format!("{head:?} ({} bytes)", bytes.len())
        }
    }
}

/// Counters that many clients increment with compare-and-swap.
#[derive(Debug, Default)]
pub struct Counters {
    counters: BTreeMap<String, Counter>,
}

#[derive(Debug, Default)]
struct Counter {
    acknowledged: u64,
    in_doubt: u64,
}

impl Counters {
    /// Records that an incrementing swap is about to be sent.
    pub fn begin(&mut self, name: &str) {
        self.counters.entry(name.to_owned()).or_default().in_doubt += 1;
    }

    /// Records that a swap succeeded.
    ///
    /// # Panics
    ///
    /// Panics if no swap was begun.
    pub fn acknowledge(&mut self, name: &str) {
        let counter = self
            .counters
            .get_mut(name)
            .expect("acknowledged before it was begun");
        counter.in_doubt -= 1;
        counter.acknowledged += 1;
    }

    /// Records that a swap failed because another client was faster.
    ///
    /// # Panics
    ///
    /// Panics if no swap was begun.
    pub fn reject(&mut self, name: &str) {
        self.counters
            .get_mut(name)
            .expect("rejected before it was begun")
            .in_doubt -= 1;
    }

    /// Returns the names of all counters.
    pub fn names(&self) -> Vec<String> {
        self.counters.keys().cloned().collect()
    }

    /// Checks the value read from a counter, and settles the counter.
    pub fn check(&mut self, name: &str, found: u64) -> anyhow::Result<()> {
        let counter = self.counters.entry(name.to_owned()).or_default();
        let (least, most) = (
            counter.acknowledged,
            counter.acknowledged + counter.in_doubt,
        );
        ensure!(
            (least..=most).contains(&found),
            "{name}: found {found}, {least} swaps were acknowledged and {} are in doubt",
            counter.in_doubt,
        );
        *counter = Counter {
            acknowledged: found,
            in_doubt: 0,
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests;
