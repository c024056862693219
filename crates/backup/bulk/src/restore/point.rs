//! A restore to a point in time: a base backup, and the log since then.
//!
//! 1. It chooses the latest base from which the time can be reached, and checks that base. If
//!    that is damaged, an earlier one may do.
//! 2. It folds the log, checks that every change has its value and a place in the target, and
//!    compares base and log with the digests of the source. Nothing has changed so far.
//! 3. It restores the base.
//! 4. It writes the last change of each key as a client does, so above all versions of the base and
//!    whatever GC does meanwhile.
//! 5. It reads all those keys back, and checks that no client has committed since step 3.
//!
//! The record in PD lasts until the end, and lets the same restore resume at step 3. A
//! resumed restore first checks that the commits since its last base are its own.

use api_version::ApiVersion;
use txn_types::{KeyRange, RangeSet, TimeStamp};

use super::record::Record;
use super::zones::{Zone, zones_of};
use super::{EmptyKinds, Restore, RestoreOptions, RestoreSummary, check_api_version, record};
use crate::barrier::RESUME_TIME;
use crate::changes::{Batcher, Change, Pass};
use crate::keys::keyspace_id_in;
use crate::log::fold::Folded;
use crate::log::past::Past;
use crate::log::stored::StoredLog;
use crate::session::Session;
use crate::{Cluster, Error, KeyKind, Location, LogComparison, Result, Totals};

/// The description of a finished restore to a point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PointRestoreSummary {
    /// The restore of the base backup.
    pub base: RestoreSummary,
    /// The restored time.
    pub ts: TimeStamp,
    /// The keys that the log has put or deleted since the base. All were read back.
    pub changed_keys: u64,
    /// How the log compares with its source, unless the verification was skipped.
    pub comparison: Option<LogComparison>,
}

/// A restore to a point in time that has checked its log and its target.
///
/// ```no_run
/// # fn example(target: &bulk::Cluster, ts: bulk::TimeStamp) -> bulk::Result<()> {
/// let log = bulk::Location::new("s3://backups/log");
/// let options = bulk::RestoreOptions::default();
///
/// let restored = bulk::PointRestore::prepare(target, &log, ts, &options)?.run()?;
/// println!("{} keys have changed since the base", restored.changed_keys);
/// # Ok(())
/// # }
/// ```
pub struct PointRestore<'a> {
    base: Restore<'a>,
    folded: Folded,
    ts: TimeStamp,
    comparison: Option<LogComparison>,
    /// Whether it takes all keyspaces by their names.
    needs_names: bool,
}

impl<'a> PointRestore<'a> {
    /// Checks a log of [`Cluster::start_log`] and the target, and changes nothing. It needs space
    /// for the log since the base in the temporary directory. [`TimeStamp::max`] stands for the
    /// latest time that the log can restore.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`], with the times that are available, if the log cannot restore `ts`. And
    /// the errors of [`Restore::prepare`]. The target must be empty whatever the options say,
    /// because its keys from after `ts` would stay. [`Undo`](crate::Undo) removes those too.
    pub fn prepare(
        cluster: &'a Cluster,
        from: &Location,
        ts: TimeStamp,
        options: &RestoreOptions,
    ) -> Result<PointRestore<'a>> {
        let session = Session::new(cluster);
        let monitor = &cluster.monitor;

        let options = RestoreOptions {
            overwrites: false,
            ..options.clone()
        };

        let log = StoredLog::open(&session.storages, from, monitor)?;
        let ts = log.resolve_time(ts);
        let restore = log.with_past(&session.storages, monitor, ts, |past| {
            PointRestore::of_past(cluster, past, ts, &options)
        })?;

        if let Err(damage) = log.require_whole() {
            monitor.warn(&damage.to_string());
        }
        Ok(restore)
    }

    fn of_past(
        cluster: &'a Cluster,
        past: Past<'_>,
        ts: TimeStamp,
        options: &RestoreOptions,
    ) -> Result<PointRestore<'a>> {
        check_api_version(&past.backup, cluster.api_version, options)?;

        let target_keyspace = cluster.client.keyspace_name();
        let is_confined = target_keyspace.is_some() || options.source_keyspace.is_some();

        let keys: RangeSet = if is_confined {
            let chain = std::slice::from_ref(&past.backup);
            let zones = zones_of(chain, cluster.api_version, target_keyspace, options)?;
            zones.into_iter().map(|zone| zone.source).collect()
        } else {
            RangeSet::from_iter([KeyRange::default()])
        };
        let cuts = match options.allows_gaps {
            true => past.cuts_despite_gaps(&keys, ts)?,
            false => past.cuts(&keys, ts)?,
        };

        // A target that is not empty is rejected before the long reads.
        let session = Session::new(cluster);
        let chain = vec![past.backup.clone()];
        let base = Restore::of_chain(session, chain, options, EmptyKinds::Restored)?;
        base.record.lock().require_time(Some(ts))?;

        let comparison = (!options.skips_verification).then(|| past.compare(&keys, ts));
        let comparison = comparison.transpose()?;

        cluster
            .monitor
            .notice("reading the log since the base backup");
        let restore = PointRestore {
            base,
            folded: past.fold(&cuts)?,
            ts,
            comparison,
            needs_names: !is_confined && !options.keeps_keyspace_ids,
        };

        restore
            .folded
            .for_each(|change| restore.zone_of(&change).map(drop))?;
        Ok(restore)
    }

    /// Returns the time that it restores.
    #[must_use]
    pub fn ts(&self) -> TimeStamp {
        self.ts
    }

    /// Restores the base, and replays the log.
    ///
    /// # Errors
    ///
    /// Those of [`Restore::run`].
    pub fn run(mut self) -> Result<PointRestoreSummary> {
        self.base.require_no_other_run()?;
        self.claim_time()?;

        let timestamps = self.base.new_timestamps()?;
        let resumes_replay = self.base.record.lock().replays_until.is_some();
        if resumes_replay {
            self.require_only_own_commits()?;
        }

        let base = self.base.load(&timestamps)?;
        self.base.record.lock().replays_until = Some(self.ts.into_inner());

        let unchanged_since = self.base_loaded_at()?;
        let changed_keys = self.replay(Pass::Write { unchanged_since })?;
        self.replay(Pass::Check)?;
        self.require_only_own_commits()?;

        record::end(&self.base.session, &self.base.id)?;

        Ok(PointRestoreSummary {
            base,
            ts: self.ts,
            changed_keys,
            comparison: self.comparison,
        })
    }

    /// Restores of one base share a record, and another may have begun since this one read it.
    fn claim_time(&self) -> Result<()> {
        let Restore {
            session,
            id,
            record,
            ..
        } = &self.base;

        let mut own = record.lock();
        own.restores_until = Some(self.ts.into_inner());

        session.exclusively(|| {
            if let Some(other) = Record::load_recent(session, id)?.filter(|_| !own.overwrites) {
                other.require_time(Some(self.ts))?;
            }
            own.save(session, id)
        })
    }

    fn source_keyspace_of(&self, change: &Change) -> Option<u32> {
        let has_keyspaces = self.base.session.cluster.api_version == ApiVersion::V2;
        keyspace_id_in(&change.key).filter(|_| has_keyspaces)
    }

    /// Returns `None` for a change that this restore leaves out.
    fn zone_of(&self, change: &Change) -> Result<Option<&Zone>> {
        let mut zones = self.base.zones.iter();
        let zone = zones.find(|zone| zone.kind == change.kind && zone.source.contains(&change.key));

        let is_named = zone.is_some_and(|zone| zone.keyspace.is_some());
        match self.source_keyspace_of(change) {
            Some(id) if !is_named && self.needs_names => Err(Error::Invalid(format!(
                "the log has keys of the keyspace with the id {id}, but not its name: restore the \
                 others one by one, or keep the keyspace ids"
            ))),
            _ => Ok(zone),
        }
    }

    /// Returns the timestamp of the last load of the base.
    fn base_loaded_at(&self) -> Result<TimeStamp> {
        let last = self.base.saved_timestamps().pop();

        // An earlier version did not keep the timestamps when it resumed a replay.
        last.ok_or_else(|| {
            Error::Invalid("the interrupted restore cannot be resumed; abandon it".to_owned())
        })
    }

    /// Fails unless all commits in the range since the last load of the base are the replay's. The
    /// replay commits in key order, so wherever it has stopped, they are its first changes.
    fn require_only_own_commits(&self) -> Result<()> {
        let session = &self.base.session;
        let mut sections = self.base.sections().into_iter();
        let Some(section) = sections.find(|section| section.kind == KeyKind::Txn) else {
            return Ok(());
        };

        let keys = session.cluster.keys(KeyKind::Txn)?;
        let ranges = self.base.target_ranges(section);
        let since = self.base_loaded_at()?;
        let now = session.timestamp()?;
        let renew = || self.base.renew(since);

        let mut committed = Totals::default();
        for totals in session.read_changes(keys, &ranges, since, now, &renew)? {
            committed.add(totals);
        }

        let mut replayed = Totals::default();
        let mut is_explained = committed == replayed;
        self.for_each_change(|keyspace_id, change| {
            if change.kind == KeyKind::Txn {
                let value = change.value.unwrap_or_default();
                replayed.add_pair(&keys.prefix(keyspace_id), &change.key, &value);
                is_explained |= committed == replayed;
            }
            Ok(())
        })?;

        if !is_explained {
            let reason = "a client has written to the range during the restore";
            return Err(Error::Mismatch(reason.to_owned()));
        }
        Ok(())
    }

    /// Writes or checks all changes, and returns their number.
    fn replay(&self, pass: Pass) -> Result<u64> {
        let session = &self.base.session;
        let mut batcher = Batcher::new(session, pass);
        let mut renew_at = session.now();

        self.for_each_change(|keyspace_id, change| {
            if session.now() >= renew_at {
                self.base.renew(session.timestamp()?)?;
                renew_at = session.now() + RESUME_TIME / 4;
            }

            batcher.push(keyspace_id, change)
        })?;
        batcher.finish()
    }

    /// Passes each change of this restore to `visit`, with its keyspace in the target. Its key has
    /// no prefix.
    fn for_each_change(
        &self,
        mut visit: impl FnMut(Option<u32>, Change) -> Result<()>,
    ) -> Result<()> {
        self.folded.for_each(|mut change| {
            let Some(zone) = self.zone_of(&change)? else {
                return Ok(());
            };

            let source_id = self.source_keyspace_of(&change);
            if let Some(source_id) = source_id {
                change.key.drain(..change.kind.prefix(source_id).len());
            }

            let keyspace = zone.keyspace.as_ref();
            let named_id = keyspace.and_then(|keyspace| self.base.keyspace_ids.get(&keyspace.name));
            visit(named_id.copied().or(source_id), change)
        })
    }
}
