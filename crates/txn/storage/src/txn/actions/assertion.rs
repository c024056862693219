//! Checks the client's assertion that a key exists or does not exist.
//!
//! A failed assertion means a bug in the client or lost data. So it must not be reported to a
//! transaction that has merely lost a race, or inserts an existing key: if the conflict and
//! existence checks were skipped, they are run before the failure is reported.
//! Must never: write, or fail a key whose mutation carries no assertion.

use kv::Snapshot;
use mvcc::{Error, Result, SnapshotReader};
use txn_types::{Assertion, Key, Mutation, TimeStamp, Write, WriteType};

use super::constraint::{ConflictRule, NewestWrite, check_newer_version, check_not_exists};
use super::raw_key;

/// How thoroughly assertions are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AssertionLevel {
    /// None: they are not checked.
    #[default]
    Off,
    /// They are checked against records that were read anyway.
    Fast,
    /// They are always checked, with extra reads if necessary.
    Strict,
}

impl From<kvproto_core::kvrpcpb::AssertionLevel> for AssertionLevel {
    fn from(level: kvproto_core::kvrpcpb::AssertionLevel) -> Self {
        use kvproto_core::kvrpcpb::AssertionLevel as Wire;
        match level {
            Wire::Off => Self::Off,
            Wire::Fast => Self::Fast,
            Wire::Strict => Self::Strict,
        }
    }
}

/// The result of the conflict check of a key.
#[derive(Debug)]
pub(crate) enum Known {
    /// The check ran, and this is the newest write record.
    Newest(NewestWrite),
    /// The check was skipped.
    Nothing,
}

/// Checks the assertion of `mutation`. If it fails because an inserted key exists, returns
/// `AlreadyExist` instead.
///
/// `rule` and `primary` are for the conflict check, which runs before a failure is reported if it
/// was skipped earlier.
pub(super) fn check_mutation<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    mutation: &Mutation,
    level: AssertionLevel,
    known: &Known,
    rule: ConflictRule,
    primary: &[u8],
) -> Result<()> {
    let key = &mutation.key;
    let assertion = mutation.assertion;
    let start_ts = reader.start_ts();
    if assertion == Assertion::None || level == AssertionLevel::Off {
        return Ok(());
    }

    let latest = match known {
        Known::Nothing if level == AssertionLevel::Fast => return Ok(()),
        Known::Nothing => reader.get_write(key, TimeStamp::max())?,
        Known::Newest(newest) => latest_data(reader, key, newest)?,
    };

    // A fenced version may be a leftover of a collected history: it counts as none.
    let latest = latest.filter(|(_, write)| write.gc_fence.is_none_or(|fence| fence.is_zero()));
    let exists = latest
        .as_ref()
        .is_some_and(|(_, write)| write.write_type == WriteType::Put);
    if exists == (assertion == Assertion::Exist) {
        return Ok(());
    }

    // The assertion has failed. A conflict or an existing key explains that, and takes precedence.
    if matches!(known, Known::Nothing) {
        check_newer_version(reader, key, primary, rule)?;
    }
    if mutation.op.should_not_exist() {
        let newest = reader.seek_write(key, TimeStamp::max())?;
        check_not_exists(reader, key, start_ts, &newest)?;
    }

    let (existing_start_ts, existing_commit_ts) = match latest {
        Some((commit_ts, write)) => (write.start_ts, commit_ts),
        None => (TimeStamp::zero(), TimeStamp::zero()),
    };
    Err(Error::AssertionFailed {
        start_ts,
        key: raw_key(key)?,
        assertion,
        existing_start_ts,
        existing_commit_ts,
    })
}

/// The newest data version at or below the newest record.
fn latest_data<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    key: &Key,
    newest: &NewestWrite,
) -> Result<Option<(TimeStamp, Write)>> {
    match newest {
        Some((commit_ts, write)) if !write.write_type.is_data() => {
            reader.get_write(key, commit_ts.prev())
        }
        known => Ok(known.clone()),
    }
}
