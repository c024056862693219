//! The record of an unfinished restore in the target's PD.
//!
//! It lets the same restore go on in a range that is no longer empty. It says nothing of progress:
//! the data that was loaded may have been deleted since. It also keeps other restores out of
//! that range.

use cluster_control::RESTORE_PREFIX;
use serde::{Deserialize, Serialize};
use txn_types::{KeyRange, TimeStamp};

use crate::barrier::{Barrier, RESUME_TIME};
use crate::manifest::hex_range;
use crate::session::Session;
use crate::{Cluster, Error, KeyKind, RestoreOptions, Result};

/// A range of the target that a restore writes to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) kind: KeyKind,
    #[serde(with = "hex_range")]
    pub(super) range: KeyRange,
}

impl Claim {
    fn overlaps(&self, other: &Claim) -> bool {
        self.kind == other.kind && self.range.intersection(&other.range).is_some()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// All timestamps at which the restore has loaded data.
    pub(super) timestamps: Vec<u64>,
    /// Whether the range may have had keys when the restore began.
    pub(super) overwrites: bool,
    /// The time of a restore from a log.
    #[serde(default)]
    pub(super) restores_until: Option<u64>,
    /// Set once the base of a log is restored: the time up to which the log is being replayed.
    #[serde(default)]
    pub(super) replays_until: Option<u64>,
    #[serde(default)]
    pub(super) claims: Vec<Claim>,
    saved_at_ms: u64,
}

impl Record {
    pub(super) fn new(options: &RestoreOptions) -> Record {
        Record {
            overwrites: options.overwrites,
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
        match self.restored_time() {
            Some(until) if Some(until) != ts => Err(self.unfinished_error()),
            _ => Ok(()),
        }
    }

    fn restored_time(&self) -> Option<TimeStamp> {
        self.replays_until
            .or(self.restores_until)
            .map(TimeStamp::new)
    }

    pub(super) fn unfinished_error(&self) -> Error {
        let advice = match self.restored_time() {
            Some(until) => format!("finish it with --to-time {until}"),
            None => "repeat its command".to_owned(),
        };

        Error::Invalid(format!(
            "another restore into this range is running or was interrupted: {advice}, or abandon it"
        ))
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

fn all_ids(session: &Session<'_>) -> Result<Vec<String>> {
    session.retry(|| session.wait(session.pd().global_config_names(RESTORE_PREFIX)))
}

/// Fails if a restore of other backups has claimed any of these keys.
pub(super) fn require_unclaimed(session: &Session<'_>, own_id: &str, own: &[Claim]) -> Result<()> {
    let is_contested = |claim: &Claim| own.iter().any(|own_claim| own_claim.overlaps(claim));

    for id in all_ids(session)? {
        if id != own_id
            && let Some(other) = Record::load_recent(session, &id)?
            && other.claims.iter().any(is_contested)
        {
            return Err(other.unfinished_error());
        }
    }
    Ok(())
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

        let ids = all_ids(&session)?;
        for id in &ids {
            end(&session, id)?;
        }
        Ok(ids.len())
    }
}
