//! Backward scans.
//!
//! In descending order, the versions of a key come oldest first. The scan remembers the last one
//! with data until it passes the read's timestamp. After a bounded number of versions it seeks to
//! the timestamp instead, and reads as a forward scan does. Either way it then moves to the
//! previous key.

use kv::Snapshot;
use txn_types::{Key, TimeStamp, Write, WriteType};

use super::{Cursors, Present};
use crate::view::newest_data;
use crate::{IsolationLevel, REVERSE_SEEK_BOUND, Result};

/// The result of stepping through the versions of a key.
enum Stepped {
    /// It reached the newest version that the read may see.
    ToTheEnd(Option<(TimeStamp, Write)>),
    /// It reached the step limit.
    TooFar,
}

/// Returns the visible data version of the current key. The write cursor is on its oldest version.
pub(super) fn find_version<S: Snapshot>(
    cursors: &mut Cursors<S>,
) -> Result<Option<(TimeStamp, Write)>> {
    match step_versions(cursors)? {
        Stepped::ToTheEnd(version) => Ok(version),
        Stepped::TooFar => seek_version(cursors),
    }
}

/// Steps through the versions, starting with the oldest.
fn step_versions<S: Snapshot>(cursors: &mut Cursors<S>) -> Result<Stepped> {
    let Cursors {
        view,
        write: cursor,
        user_key,
        ..
    } = cursors;
    let mut newest = None;
    for _ in 0..REVERSE_SEEK_BOUND {
        let Some(commit_ts) = cursor.commit_ts_of(user_key)? else {
            return Ok(Stepped::ToTheEnd(newest));
        };
        if commit_ts > view.ts {
            cursors.met_newer_version = true;
            // The check is about the newest version of all, which is further up.
            if view.isolation == IsolationLevel::RcCheckTs {
                return Ok(Stepped::TooFar);
            }
            return Ok(Stepped::ToTheEnd(newest));
        }
        let write = cursor.write()?;
        if !write.is_valid_at(view.ts) {
            newest = None;
        } else if write.write_type.is_data() {
            // Deletions hide what is below just the same.
            newest = (write.write_type == WriteType::Put).then(|| (commit_ts, write.to_owned()));
            cursor.count_processed();
        }
        cursor.prev()?;
    }
    Ok(Stepped::TooFar)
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
    if !present.write {
        return Ok(());
    }
    // The bare user key sorts before all its versions. A forward read may have run off the end
    // of the range, from where there are no steps back.
    if cursors.write.valid() {
        cursors.write.near_seek_for_prev(&cursors.user_key)?;
    } else {
        cursors.write.seek_for_prev(&cursors.user_key)?;
    }
    Ok(())
}
