//! Forward scans.
//!
//! Versions of a key come newest first, so the visible one is the first with data at or below the
//! read's timestamp.

use std::ops::ControlFlow;

use kv::Snapshot;
use txn_types::{Key, TimeStamp, Write, WriteType};

use super::cursors::decode;
use super::{Cursors, Direction, Present, Row};
use crate::cursor::{Cursor, append_after_versions};
use crate::view::newest_data;
use crate::{IsolationLevel, Result, SEEK_BOUND};

/// Lends the next keys for as long as they have no lock and their newest record is a visible put.
/// This is the hot loop of large scans.
///
/// It also stops at an entry that does not parse. Its caller then tells a raw pair of API V1 from a
/// corrupt record, so this loop needs no check of its own.
pub(super) fn lend_newest<S: Snapshot, B>(
    cursors: &mut Cursors<S>,
    keys: &mut usize,
    visit: &mut impl FnMut(Row<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>> {
    let Cursors {
        view,
        write: cursor,
        user_key,
        statistics,
        ..
    } = cursors;
    let next_lock = cursors.lock.as_ref().filter(|lock| lock.valid());
    let ends = [next_lock.map(Cursor::key), cursors.range_end.as_deref()];
    let end = ends.into_iter().flatten().min();

    let mut is_valid = cursor.valid();
    while is_valid && *keys > 0 {
        let Ok((key, commit_ts)) = cursor.version() else {
            break;
        };
        if commit_ts > view.ts || end.is_some_and(|end| end <= key) {
            break;
        }

        let Ok(write) = cursor.write() else {
            break;
        };
        if write.write_type != WriteType::Put || !write.is_valid_at(view.ts) {
            break;
        }

        let Ok(raw_key) = decode(key, &mut cursors.raw_key) else {
            break;
        };
        let value = match write.short_value {
            _ if view.key_only => &[],
            Some(value) => value,
            None => {
                let long_values = &mut cursors.long_values;
                long_values.get(
                    &cursors.snapshot,
                    view,
                    Direction::Forward,
                    key,
                    write.start_ts,
                )?
            }
        };

        *keys -= 1;
        statistics.write.processed_keys += 1;
        statistics.processed_size += (key.len() + value.len()) as u64;
        cursors.deleted_run.end_at(&cursors.snapshot, key);
        user_key.clear();
        user_key.extend_from_slice(key);
        let flow = visit(Row {
            key: raw_key,
            value,
            commit_ts: Some(commit_ts),
        });

        is_valid = cursor.next()?;
        if is_valid && Key::is_user_key_eq(cursor.key(), user_key) {
            append_after_versions(user_key);
            is_valid = cursor.near_seek_within(SEEK_BOUND - 1, user_key)?;
        }
        if flow.is_break() {
            return Ok(flow);
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Returns the visible data version of the current key. The write cursor is on its newest version.
pub(super) fn find_version<S: Snapshot>(
    cursors: &mut Cursors<S>,
) -> Result<Option<(TimeStamp, Write)>> {
    let ts = cursors.view.ts;
    cursors.met_newer_version |= cursors.write.version()?.1 > ts;
    if cursors.view.isolation == IsolationLevel::RcCheckTs {
        cursors.view.check_newest(&cursors.write)?;
    } else {
        cursors.set_seek_key(ts);
        cursors.write.near_seek(&cursors.seek_key)?;
    }
    let options = cursors.view.read_options();
    newest_data(
        &cursors.snapshot,
        &mut cursors.write,
        &cursors.user_key,
        ts,
        &options,
    )
}

/// Moves both cursors past the current key.
pub(super) fn leave_key<S: Snapshot>(cursors: &mut Cursors<S>, present: Present) -> Result<()> {
    if present.lock
        && let Some(lock) = &mut cursors.lock
    {
        lock.next()?;
    }
    if present.write {
        cursors.seek_key.clear();
        cursors.seek_key.extend_from_slice(&cursors.user_key);
        append_after_versions(&mut cursors.seek_key);
        cursors.write.near_seek(&cursors.seek_key)?;
    }
    Ok(())
}
