//! The record of an unfinished restore in the target's PD.
//!
//! It lets the same restore go on in a range that is no longer empty. It says nothing of progress:
//! the data that was loaded may have been deleted since.

use cluster_control::internal::RESTORE_PREFIX;
use pd_client::internal::global_config_names;
use serde::{Deserialize, Serialize};
use txn_types::TimeStamp;

use crate::barrier::{Barrier, RESUME_TIME};
use crate::session::Session;
use crate::{Cluster, Error, RestoreOptions, Result};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// All timestamps at which the restore has loaded data.
    pub(super) timestamps: Vec<u64>,
    /// Whether the range may have had keys when the restore began.
    pub(super) overwrites: bool,
    /// Whether the restore began with [`RestoreOptions::rewrites_all_files`].
    #[serde(default)]
    pub(super) rewrites_all_files: bool,
    /// The time of a restore from a log.
    #[serde(default)]
    pub(super) restores_until: Option<u64>,
    /// Set once the base of a log is restored: the time up to which the log is being replayed.
    #[serde(default)]
    pub(super) replays_until: Option<u64>,
    saved_at_ms: u64,
}

impl Record {
    pub(super) fn new(options: &RestoreOptions) -> Record {
        Record {
            overwrites: options.overwrites,
            rewrites_all_files: options.rewrites_all_files,
            ..Record::default()
        }
    }

    /// Returns the record of a restore that was interrupted recently. Later, clients may have
    /// begun to use the range.
    pub(super) fn load_recent(session: &Session<'_>, id: &str) -> Result<Option<Record>> {
        let bytes = session.retry(|| session.wait(session.pd().global_config(id)))?;
        let record: Option<Record> = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());

        let now_ms = session.runtime().clock.unix_millis();
        let is_recent = |record: &Record| {
            u128::from(now_ms.saturating_sub(record.saved_at_ms)) < RESUME_TIME.as_millis()
        };
        Ok(record.filter(is_recent))
    }

    /// Fails if a restore of the same base goes to another time. The target may then get keys that
    /// this restore would leave there.
    pub(super) fn require_time(&self, ts: Option<TimeStamp>) -> Result<()> {
        let unfinished = self
            .replays_until
            .or(self.restores_until)
            .map(TimeStamp::new);

        match unfinished.filter(|until| Some(*until) != ts) {
            Some(until) => Err(Error::Invalid(format!(
                "a restore of this log to {until} is running or was interrupted: finish it with \
                 that timestamp, or abandon it"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn save(&self, session: &Session<'_>, id: &str) -> Result<()> {
        let record = Record {
            saved_at_ms: session.runtime().clock.unix_millis(),
            ..self.clone()
        };
        let bytes = serde_json::to_vec(&record).expect("a record has no map");

        session.retry(|| session.wait(session.pd().set_global_config(id, Some(bytes.clone()))))
    }
}

/// Returns the barrier of a restore. GC must not remove a deletion of an incremental backup before
/// the pair that it deletes has been loaded.
pub(super) fn barrier_of(session: &Session<'_>, id: &str) -> Barrier {
    Barrier::new(session, id.to_owned(), None)
}

/// Deletes the record and the barrier of a restore.
pub(super) fn end(session: &Session<'_>, id: &str) -> Result<()> {
    session.retry(|| session.wait(session.pd().set_global_config(id, None)))?;

    barrier_of(session, id).release(session);
    Ok(())
}

impl Cluster {
    /// Gives up all unfinished restores, and returns their number. The data that they have loaded
    /// stays, and none of them can be resumed.
    pub fn abandon_restores(&self) -> Result<usize> {
        let session = Session::new(self);

        let ids =
            session.retry(|| session.wait(global_config_names(session.pd(), RESTORE_PREFIX)))?;
        for id in &ids {
            end(&session, id)?;
        }
        Ok(ids.len())
    }
}
