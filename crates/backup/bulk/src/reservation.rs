//! Gives a destination to one job: a backup, or the log of a cluster.
//!
//! 1. A job creates `backup.lock` unless that exists. BR takes a destination with the same name, so
//!    the two tools see each other's jobs.
//! 2. The lock names the job, and not the process. So the same command finds its own lock after a
//!    kill, and goes on. Any other job is rejected, however old the lock is: no clock can tell a
//!    dead job from a slow one.
//! 3. A job reads the lock again before it reports success. On a server that ignores the condition
//!    of a put, two jobs may both have passed step 1, and only the last lock has remained.
//!
//! The lock stays when the job has succeeded.

use external_storage::sha256;
use runtime::Rng;
use serde::{Deserialize, Serialize};

use crate::archive::Archive;
use crate::manifest::Manifest;
use crate::{Error, Result};

const LOCK: &str = "backup.lock";

/// What two runs of the same command have in common.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub(crate) enum Job {
    Backup {
        cluster_id: u64,
        /// The timestamp of the backup that it follows, or 0.
        since_ts: u64,
        /// The SHA-256 of its keyspace, its ranges and its encryption key.
        scope: String,
    },
    Log {
        cluster_id: u64,
    },
}

impl Job {
    pub(crate) fn backup(
        archive: &Archive,
        cluster_id: u64,
        since_ts: u64,
        manifest: &Manifest,
    ) -> Job {
        let mut ranges = Vec::new();
        for section in &manifest.sections {
            ranges.push((section.kind, &section.range.start, &section.range.end));
        }

        // The lock is not encrypted. With the key in the hash, a guessed range cannot be confirmed.
        let scope = (&manifest.keyspace, ranges, &archive.cipher.cipher_key);
        let scope = serde_json::to_vec(&scope).expect("it has no map");

        Job::Backup {
            cluster_id,
            since_ts,
            scope: hex::encode(sha256(&scope)),
        }
    }
}

/// The contents of [`LOCK`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lock {
    job: Job,
    /// Random. It differs if the destination was emptied, and the same job has taken it again.
    token: u64,
}

impl Lock {
    /// Returns `None` for the lock of BR, which is a sentence.
    fn parse(bytes: &[u8]) -> Option<Lock> {
        serde_json::from_slice(bytes).ok()
    }
}

/// The claim of a job on its destination.
#[derive(Debug)]
pub(crate) struct Reservation {
    lock: Lock,
    /// Whether this run has created the lock, and not an earlier run of the job.
    pub(crate) is_new: bool,
}

impl Reservation {
    /// Reserves the destination for `job`, or finds the reservation of an earlier run.
    pub(crate) fn take(archive: &Archive, job: Job, rng: &Rng) -> Result<Reservation> {
        let own = Lock {
            job,
            token: rng.u64(),
        };
        let bytes = serde_json::to_vec(&own).expect("it has no map");

        let stored = archive.storage.write_once(LOCK, &bytes)?;
        match Lock::parse(&stored) {
            Some(lock) if lock.job == own.job => Ok(Reservation {
                is_new: lock.token == own.token,
                lock,
            }),
            other => {
                let owner = match other.map(|lock| lock.job) {
                    Some(Job::Backup { cluster_id, .. }) => {
                        format!("another backup of the cluster {cluster_id}")
                    }
                    Some(Job::Log { cluster_id }) => format!("a log of the cluster {cluster_id}"),
                    None => "a job of BR".to_owned(),
                };
                Err(in_use_by(archive, &owner))
            }
        }
    }

    /// Fails unless the destination still belongs to this job.
    pub(crate) fn check(&self, archive: &Archive) -> Result<()> {
        let stored = archive.storage.read_all(LOCK)?;
        if self.is_stored_in(stored) {
            return Ok(());
        }

        Err(Error::Invalid(format!(
            "{} was emptied or taken by another job meanwhile; choose an empty destination",
            archive.name
        )))
    }

    /// Frees the destination of a job that has given up. If that fails, only the same job can use
    /// the destination.
    pub(crate) fn release(&self, archive: &Archive) {
        let storage = &archive.optional_storage;

        let stored = storage.read_all(LOCK);
        if stored.is_ok_and(|stored| self.is_stored_in(stored)) {
            let _ = storage.delete(LOCK);
        }
    }

    fn is_stored_in(&self, stored: Option<Vec<u8>>) -> bool {
        let lock = stored.and_then(|bytes| Lock::parse(&bytes));

        lock.as_ref() == Some(&self.lock)
    }
}

/// Returns the error for a destination that belongs to `owner`.
pub(crate) fn in_use_by(archive: &Archive, owner: &str) -> Error {
    Error::Invalid(format!(
        "{} belongs to {owner}, and two jobs would overwrite each other; choose an empty \
         destination, or empty this one if that job has ended and is not needed",
        archive.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outage::Storages;
    use crate::{Location, Monitor};

    const OWN_LOG: Job = Job::Log { cluster_id: 7 };
    const OTHER_LOG: Job = Job::Log { cluster_id: 8 };

    fn in_empty_destination(test: impl FnOnce(&Archive, &Rng) -> Result<()>) -> Result<()> {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::new(directory.path().to_str().unwrap());

        Storages::without_cluster(&Monitor::new(), |storages, _stop| {
            test(&Archive::open(storages, &location)?, &Rng::from_seed(1))
        })
    }

    #[test]
    fn only_the_same_job_gets_a_reserved_destination() -> Result<()> {
        in_empty_destination(|archive, rng| {
            let first_run = Reservation::take(archive, OWN_LOG, rng)?;
            let second_run = Reservation::take(archive, OWN_LOG, rng)?;
            assert!(first_run.is_new && !second_run.is_new);

            let other = Reservation::take(archive, OTHER_LOG, rng);
            std::assert_matches!(other, Err(Error::Invalid(_)));

            first_run.check(archive)?;
            second_run.check(archive)
        })
    }

    #[test]
    fn job_neither_keeps_nor_releases_a_lock_that_was_replaced() -> Result<()> {
        in_empty_destination(|archive, rng| {
            let loser = Reservation::take(archive, OWN_LOG, rng)?;
            archive.storage.delete(LOCK)?;
            let winner = Reservation::take(archive, OWN_LOG, rng)?;

            std::assert_matches!(loser.check(archive), Err(Error::Invalid(_)));
            loser.release(archive);
            winner.check(archive)
        })
    }

    /// Destinations have this text, so every later version must read it.
    #[test]
    fn lock_has_this_text() {
        let texts = [
            r#"{"job":{"backup":{"cluster-id":7,"since-ts":0,"scope":"ab"}},"token":1}"#,
            r#"{"job":{"log":{"cluster-id":7}},"token":1}"#,
        ];

        for text in texts {
            let lock = Lock::parse(text.as_bytes()).unwrap();
            assert_eq!(serde_json::to_string(&lock).unwrap(), text);
        }
    }
}
