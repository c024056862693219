//! Backward scans.
//!
//! In descending order, the versions of a key come oldest first. The scan remembers the last one
//! with data until it passes the read's timestamp. After a bounded number of versions it seeks to
//! the timestamp instead, and reads as a forward scan does. Either way it then moves to the
//! previous key.

use std::ops::ControlFlow;

use kv::Snapshot;
use txn_types::{Key, TimeStamp, Write, WriteType};

use super::cursors::decode;
use super::{Cursors, Direction, Present, Row};
use crate::cursor::Cursor;
use crate::view::newest_data;
use crate::{IsolationLevel, REVERSE_SEEK_BOUND, Result};

/// The result of stepping through the versions of a key.
struct Stepped {
    visible: Option<VisiblePut>,
    end: End,
}

/// What a read needs of the visible put, after the cursor has moved past it.
#[derive(Clone, Copy)]
struct VisiblePut {
    commit_ts: TimeStamp,
    start_ts: TimeStamp,
    /// Whether the record held the value, which is then in [`Cursors::short_value`].
    has_short_value: bool,
}

/// Where the steps through the versions of a key have ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    PreviousKey,
    /// On a version above the read's timestamp.
    NewerVersion,
    /// Before the visible version is known.
    TooFar,
}

/// Lends the next keys for as long as they have no lock. This is the hot loop of large scans.
///
/// It also stops at a key that does not decode, such as a raw key of API V1.
pub(super) fn lend_unlocked<S: Snapshot, B>(
    cursors: &mut Cursors<S>,
    keys: &mut usize,
    visit: &mut impl FnMut(Row<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>> {
    // Under this level a key may fail alone, and the general path continues after that.
    if cursors.view.isolation == IsolationLevel::RcCheckTs {
        return Ok(ControlFlow::Continue(()));
    }

    while cursors.write.valid() && *keys > 0 {
        let Ok((key, oldest_commit_ts)) = cursors.write.version() else {
            break;
        };
        let next_lock = cursors.lock.as_ref().filter(|lock| lock.valid());
        if next_lock.map(Cursor::key).is_some_and(|lock| lock >= key) {
            break;
        }
        if decode(key, &mut cursors.raw_key).is_err() {
            break;
        }

        key.clone_into(&mut cursors.user_key);
        *keys -= 1;

        let Stepped { visible, end } = step_versions(cursors, oldest_commit_ts)?;
        match (end, visible) {
            (End::PreviousKey, None) => cursors.deleted_run.add_deleted(&cursors.user_key),
            _ => cursors
                .deleted_run
                .end_at(&cursors.snapshot, &cursors.user_key),
        }

        let flow = match (end, visible) {
            (End::TooFar, _) => {
                let version = seek_version(cursors)?;
                match cursors.read_version(version)? {
                    Some(entry) => cursors.lend_entry(&entry, &mut *visit)?,
                    None => ControlFlow::Continue(()),
                }
            }
            (_, Some(put)) => lend_put(cursors, put, visit)?,
            (_, None) => ControlFlow::Continue(()),
        };

        if end != End::PreviousKey {
            leave_versions(cursors)?;
        }
        if flow.is_break() {
            return Ok(flow);
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Lends the current key, which [`Cursors::raw_key`] holds already, with the value of `put`.
#[inline]
fn lend_put<S: Snapshot, B>(
    cursors: &mut Cursors<S>,
    put: VisiblePut,
    visit: &mut impl FnMut(Row<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>> {
    let value = if cursors.view.key_only {
        &[]
    } else if put.has_short_value {
        &cursors.short_value[..]
    } else {
        let long_values = &mut cursors.long_values;
        long_values.get(
            &cursors.snapshot,
            &cursors.view,
            Direction::Backward,
            &cursors.user_key,
            put.start_ts,
        )?
    };

    cursors.statistics.processed_size += (cursors.user_key.len() + value.len()) as u64;
    Ok(visit(Row {
        key: &cursors.raw_key,
        value,
        commit_ts: Some(put.commit_ts),
    }))
}

/// Returns the visible data version of the current key. The write cursor is on its oldest version.
pub(super) fn find_version<S: Snapshot>(
    cursors: &mut Cursors<S>,
) -> Result<Option<(TimeStamp, Write)>> {
    let (_, oldest_commit_ts) = cursors.write.version()?;

    let Stepped { visible, end } = step_versions(cursors, oldest_commit_ts)?;
    if end == End::TooFar {
        return seek_version(cursors);
    }

    Ok(visible.map(|put| {
        let short_value = put.has_short_value.then(|| cursors.short_value.clone());
        let write = Write::new(WriteType::Put, put.start_ts, short_value);
        (put.commit_ts, write)
    }))
}

/// Steps through the versions of the current key. The write cursor is on the oldest.
#[inline(always)]
fn step_versions<S: Snapshot>(
    cursors: &mut Cursors<S>,
    oldest_commit_ts: TimeStamp,
) -> Result<Stepped> {
    let Cursors {
        view,
        write: cursor,
        user_key,
        short_value,
        ..
    } = cursors;
    let mut commit_ts = oldest_commit_ts;
    let mut visible = None;

    for _ in 0..REVERSE_SEEK_BOUND {
        if commit_ts > view.ts {
            cursors.met_newer_version = true;

            // The check is about the newest version of all, which is further up.
            let end = match view.isolation {
                IsolationLevel::RcCheckTs => End::TooFar,
                IsolationLevel::Si | IsolationLevel::Rc => End::NewerVersion,
            };
            return Ok(Stepped { visible, end });
        }

        let write = cursor.write()?;
        if !write.is_valid_at(view.ts) {
            visible = None;
        } else if write.write_type.is_data() {
            // Deletions hide what is below just the same.
            visible = (write.write_type == WriteType::Put).then_some(VisiblePut {
                commit_ts,
                start_ts: write.start_ts,
                has_short_value: write.short_value.is_some(),
            });
            write
                .short_value
                .unwrap_or_default()
                .clone_into(short_value);
            cursor.count_processed();
        }

        cursor.prev()?;
        let Some(newer_commit_ts) = cursor.commit_ts_of(user_key)? else {
            let end = End::PreviousKey;
            return Ok(Stepped { visible, end });
        };
        commit_ts = newer_commit_ts;
    }

    let end = End::TooFar;
    Ok(Stepped { visible, end })
}

/// Finds the version by a seek, and reads on from there as a forward scan does.
fn seek_version<S: Snapshot>(cursors: &mut Cursors<S>) -> Result<Option<(TimeStamp, Write)>> {
    let seek_ts = match cursors.view.isolation {
        IsolationLevel::RcCheckTs => TimeStamp::max(),
        IsolationLevel::Si | IsolationLevel::Rc => cursors.view.ts,
    };
    // The seek may skip one.
    cursors.met_newer_version = true;
    cursors.set_seek_key(seek_ts);
    let Cursors {
        snapshot,
        view,
        write: cursor,
        user_key,
        seek_key,
        ..
    } = cursors;
    if !cursor.seek(seek_key)? || !Key::is_user_key_eq(cursor.key(), user_key) {
        return Ok(None);
    }
    view.check_newest(cursor)?;
    newest_data(snapshot, cursor, user_key, view.ts, &view.read_options())
}

/// Moves both cursors before the current key.
pub(super) fn leave_key<S: Snapshot>(cursors: &mut Cursors<S>, present: Present) -> Result<()> {
    if present.lock
        && let Some(lock) = &mut cursors.lock
    {
        lock.prev()?;
    }

    match present.write {
        true => leave_versions(cursors),
        false => Ok(()),
    }
}

/// Moves the write cursor before the current key.
fn leave_versions<S: Snapshot>(cursors: &mut Cursors<S>) -> Result<()> {
    // The bare user key sorts before all its versions. A forward read may have run off the end
    // of the range, from where there are no steps back.
    if cursors.write.valid() {
        cursors.write.near_seek_for_prev(&cursors.user_key)?;
    } else {
        cursors.write.seek_for_prev(&cursors.user_key)?;
    }
    Ok(())
}
