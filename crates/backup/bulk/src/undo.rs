//! Returns a range of the running cluster to a past time.
//!
//! 1. It reads the past from the retained versions. If GC, a range deletion or an ingest has taken
//!    those, it reads the past from a log.
//! 2. It compares that with the present, and keeps the differences in the temporary directory.
//!    Nothing has changed so far.
//! 3. It writes the differences as a client does. So watches and the log see ordinary commits, and
//!    the undo can itself be undone. It fails at a transactional key that a client has written
//!    since step 2.
//! 4. It reads the range again, and compares it with the past. Keys that it has left as they were
//!    may have expired meanwhile.
//!
//! GC barriers keep the retained versions from step 1 on, so an interrupted undo can be repeated.

use client::{Gateway, Pair, Ttl};
use cluster_control::Digest;
use external_storage::sha256;
use serde::Serialize;
use txn_types::{KeyRange, RangeSet, TimeStamp};

use crate::barrier::{Barrier, RESUME_TIME};
use crate::changes::{Batcher, Change, EXPIRY_SLACK_SECONDS, Pass};
use crate::export::{Reader, Selection};
use crate::import::{Sorted, Sorter, temporary_file_error};
use crate::log::past::Past;
use crate::log::stored::{StoredLog, show};
use crate::log::task::Task;
use crate::session::Session;
use crate::{ApiVersion, Cluster, Error, KeyKind, Location, Result};

/// The comparison reports its progress after this many keys.
const KEYS_PER_REPORT: u64 = 1 << 20;

/// What an undo returns to which time.
#[derive(Clone, Debug)]
pub struct UndoOptions {
    /// The kind of keys. Only a log has the past of raw keys.
    pub kind: KeyKind,
    /// The keys, within the cluster's keyspace if it has one.
    pub range: KeyRange,
    /// The time.
    pub ts: TimeStamp,
    /// The log to read, instead of the retained versions and the cluster's running log.
    pub log: Option<Location>,
    /// Whether a log is used without comparing it with the digests of its source.
    pub skips_verification: bool,
}

/// The keys of the range, by what an undo does to them.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct UndoCounts {
    /// Only the past has them.
    pub add: u64,
    /// They had another value or expiry.
    pub change: u64,
    /// Only the present has them.
    pub delete: u64,
    /// They are as they were.
    pub keep: u64,
}

impl UndoCounts {
    /// Returns the number of keys to write.
    #[must_use]
    pub fn differences(self) -> u64 {
        self.add + self.change + self.delete
    }
}

/// An undo that knows its differences, and has changed nothing.
pub struct Undo<'a> {
    cluster: &'a Cluster,
    options: &'a UndoOptions,
    /// A deletion has an empty value. Any other has the expiry in 8 bytes, and then the value.
    differences: Sorted,
    past_digest: Digest,
    /// The present of step 2.
    compared_at: TimeStamp,
    /// `None` for raw keys.
    preview_hold: Option<PreviewHold<'a>>,
    /// What it will do.
    pub counts: UndoCounts,
    /// The log that has the past, or `None` for the retained versions.
    pub log_name: Option<String>,
}

/// Holds GC back until it is dropped, while the user decides.
struct PreviewHold<'a> {
    cluster: &'a Cluster,
    barrier: Barrier,
    /// The oldest timestamp at which this undo or its repetition reads.
    ts: TimeStamp,
}

impl Drop for PreviewHold<'_> {
    fn drop(&mut self) {
        self.barrier.release(&Session::new(self.cluster));
    }
}

/// Receives the pairs of the past in key order, without the prefix of their keyspace.
type TakePast<'a> = &'a mut dyn FnMut(Change) -> Result<()>;

/// Step 2, for as long as pairs of the past arrive.
struct Comparison<'a, 'r> {
    session: &'a Session<'a>,
    keyspace_id: Option<u32>,
    present: &'a mut Reader<'r>,
    next_present: Option<Pair>,
    differences: Sorter,
    past_digest: Digest,
    counts: UndoCounts,
}

impl Comparison<'_, '_> {
    fn take_present_if(&mut self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<Option<Pair>> {
        let pair = self.next_present.take_if(|(key, _)| is_wanted(key));

        if pair.is_some() {
            self.next_present = self.present.next_pair()?;
        }
        Ok(pair)
    }

    fn delete_while(&mut self, is_deleted: impl Fn(&[u8]) -> bool) -> Result<()> {
        while let Some((key, _)) = self.take_present_if(&is_deleted)? {
            self.counts.delete += 1;
            self.differences
                .push(&key, &[])
                .map_err(temporary_file_error)?;
        }
        Ok(())
    }

    fn add_past(&mut self, past: &Change) -> Result<()> {
        let has_expired = self.session.seconds_left(past) == Some(0);
        let Some(value) = past.value.as_ref().filter(|_| !has_expired) else {
            return Ok(());
        };

        self.past_digest.add_pair(&past.key, value, 0);
        if self.past_digest.pairs.is_multiple_of(KEYS_PER_REPORT) {
            let text = format!("compared {} keys", self.past_digest.pairs);
            self.session.monitor().notice(&text);
        }

        self.delete_while(|key| *key < *past.key)?;
        match self.take_present_if(|key| key == past.key)? {
            Some((_, present)) if present == *value && self.has_same_expiry(past)? => {
                self.counts.keep += 1;
                return Ok(());
            }
            Some(_) => self.counts.change += 1,
            None => self.counts.add += 1,
        }

        let expiry = past.expires_at.unwrap_or(0).to_be_bytes();
        let difference = [&expiry[..], value].concat();
        self.differences
            .push(&past.key, &difference)
            .map_err(temporary_file_error)
    }

    /// A scan returns no TTLs.
    fn has_same_expiry(&self, past: &Change) -> Result<bool> {
        if past.kind == KeyKind::Txn {
            return Ok(true);
        }

        let session = self.session;
        let raw = session.client().in_keyspace(self.keyspace_id).raw();
        let ttl = session.retry(|| session.wait(raw.ttl(&past.key)))?;

        Ok(match (ttl, session.seconds_left(past)) {
            (Some(Ttl::Forever), None) => true,
            (Some(Ttl::Remaining(time)), Some(seconds)) => {
                time.as_secs().abs_diff(seconds) <= EXPIRY_SLACK_SECONDS
            }
            _ => false,
        })
    }
}

/// Steps 1 and 2.
struct Planner<'a, 's> {
    session: &'s Session<'a>,
    options: &'a UndoOptions,
    selection: Selection<'s>,
}

impl<'a> Planner<'a, '_> {
    fn hold_preview(&self, ts: TimeStamp) -> Result<PreviewHold<'a>> {
        let session = self.session;
        let id = format!("tikv-ctl-undo-preview-{}", session.timestamp()?);

        let hold = PreviewHold {
            cluster: session.cluster,
            barrier: Barrier::new(session, id, self.selection.keyspace_id),
            ts,
        };
        hold.barrier.hold(session, ts)?;
        Ok(hold)
    }

    fn compare(&self, read_past: impl FnOnce(TakePast<'_>) -> Result<()>) -> Result<Undo<'a>> {
        let session = self.session;
        let compared_at = session.position()?;

        self.selection.read(compared_at, |present| {
            let mut comparison = Comparison {
                session,
                keyspace_id: self.selection.keyspace_id,
                next_present: present.next_pair()?,
                present,
                differences: Sorter::in_temp_dir(session.runtime())?,
                past_digest: Digest::default(),
                counts: UndoCounts::default(),
            };

            read_past(&mut |past| comparison.add_past(&past))?;
            comparison.delete_while(|_| true)?;

            // Step 3 reads at this timestamp again, and the reader's barrier is about to end.
            let preview_hold = match self.options.kind {
                KeyKind::Txn => Some(self.hold_preview(compared_at)?),
                KeyKind::Raw => None,
            };

            Ok(Undo {
                cluster: session.cluster,
                options: self.options,
                differences: comparison
                    .differences
                    .finish()
                    .map_err(temporary_file_error)?,
                past_digest: comparison.past_digest,
                compared_at,
                counts: comparison.counts,
                preview_hold,
                log_name: None,
            })
        })
    }

    fn with_versions(&self) -> Result<Undo<'a>> {
        let UndoOptions { kind, ts, .. } = *self.options;
        if kind == KeyKind::Raw {
            return Err(Error::Invalid(
                "only a log has the past of raw keys".to_owned(),
            ));
        }
        self.selection.require_no_gap_since(ts)?;

        let hold = self.hold_preview(ts)?;

        let mut undo = self.compare(|take| {
            self.selection.read(ts, |past| {
                while let Some((key, value)) = past.next_pair()? {
                    take(Change {
                        kind,
                        key,
                        value: Some(value),
                        expires_at: None,
                    })?;
                }

                // The reader's barrier also keeps the records of gaps.
                self.selection.require_no_gap_since(ts)
            })
        })?;

        undo.preview_hold = Some(hold);
        Ok(undo)
    }

    fn with_log(&self, location: &Location) -> Result<Undo<'a>> {
        let session = self.session;
        let open = || StoredLog::open(&session.storages, location, session.monitor());

        let mut log = open()?;
        if log.checkpoint < self.options.ts
            && let Some(task) = Task::find(session)?
        {
            task.flush_until(self.options.ts)?;
            log = open()?;
        }

        let ts = log.resolve_time(self.options.ts);
        let mut undo = log.with_past(&session.storages, session.monitor(), ts, |past| {
            let (prefix, keys) = self.source_keys(&past)?;
            let cuts = past.cuts(&keys, ts)?;

            if !self.options.skips_verification {
                let comparison = past.compare(&keys, ts)?;
                session
                    .monitor()
                    .notice(&format!("the log is {comparison}"));
            }
            let folded = past.fold(&cuts)?;

            self.compare(|take| {
                past.for_each_pair(&cuts, &folded, self.options.kind, |mut pair| {
                    pair.key.drain(..prefix.len());
                    take(pair)
                })
            })
        })?;

        undo.log_name = Some(log.archive.name);
        Ok(undo)
    }

    /// Returns the prefix of the keyspace in the log, and the range there. A key that the log has
    /// never covered would look absent, and so be deleted.
    fn source_keys(&self, past: &Past<'_>) -> Result<(Vec<u8>, RangeSet)> {
        let cluster = self.session.cluster;
        let manifest = &past.backup.manifest;
        let lacks = |what: &str| Error::Invalid(format!("the log does not cover {what}"));

        if ApiVersion::from(past.backup.meta.get_api_version()) != cluster.api_version {
            return Err(lacks("a cluster with this API version"));
        }

        let id_of = |name: &str| {
            let keyspace = manifest
                .keyspaces
                .iter()
                .find(|keyspace| keyspace.name == name);
            keyspace
                .map(|keyspace| keyspace.id)
                .ok_or_else(|| lacks("that keyspace at that time"))
        };
        let keyspace_id = cluster.client.keyspace_name().map(id_of).transpose()?;

        let keys = cluster.keys(self.options.kind)?;
        let wanted = RangeSet::from_iter(keys.select(keyspace_id, &self.options.range));

        let sections = manifest
            .sections
            .iter()
            .filter(|section| section.kind == keys.kind);
        let covered: RangeSet = sections.map(|section| section.range.clone()).collect();
        if !wanted.without(&covered).ranges().is_empty() {
            return Err(lacks(&format!("all {} keys of that range", keys.kind)));
        }
        Ok((keys.prefix(keyspace_id), wanted))
    }
}

impl<'a> Undo<'a> {
    /// Finds the differences, and changes nothing.
    pub fn prepare(cluster: &'a Cluster, options: &'a UndoOptions) -> Result<Undo<'a>> {
        let session = Session::new(cluster);
        if options.ts > session.timestamp()? {
            return Err(Error::Invalid(format!(
                "{} is in the future",
                show(options.ts)
            )));
        }

        let planner = Planner {
            selection: Selection::new(&session, options.kind, &options.range)?,
            session: &session,
            options,
        };
        if let Some(location) = &options.log {
            return planner.with_log(location);
        }

        let cause = match planner.with_versions() {
            Err(cause @ (Error::Invalid(_) | Error::VersionsGone(_))) => cause,
            result => return result,
        };
        let Some(task) = Task::find(&session)?.filter(Task::is_own) else {
            return Err(Error::Invalid(format!("{cause}, and no log is running")));
        };

        // What the storage has beyond this cluster's checkpoint comes from another history.
        task.flush_until(options.ts)?;
        let checkpoint = task.stored_checkpoint()?;
        if checkpoint.physical() < options.ts.physical() {
            return Err(Error::Invalid(format!(
                "{cause}, and the log has reached only {}; `tikv-ctl status` says what holds it back",
                show(checkpoint)
            )));
        }
        planner.with_log(&task.location())
    }

    /// Returns a time below the writes of [`Self::run`]. An undo to it takes this one back.
    pub fn present(&self) -> Result<TimeStamp> {
        Session::new(self.cluster).position()
    }

    /// Steps 3 and 4. After an error, a new undo to the same time does the rest.
    pub fn run(mut self) -> Result<()> {
        let session = Session::new(self.cluster);
        let selection = Selection::new(&session, self.options.kind, &self.options.range)?;

        // This barrier outlasts a failure.
        let barrier = Barrier::new(&session, self.barrier_id(), selection.keyspace_id);
        let preview_hold = self.preview_hold.take();
        let held_ts = preview_hold.as_ref().map(|hold| hold.ts);
        let hold_gc = || match held_ts {
            Some(ts) => barrier.hold(&session, ts),
            None => Ok(()),
        };
        hold_gc()?;
        drop(preview_hold);

        self.write(&session, &selection, hold_gc)?;

        let checked_at = session.timestamp()?;
        let mut found = Digest::default();
        selection.export(checked_at, |key, value| {
            found.add_pair(key, value, 0);
            Result::<()>::Ok(())
        })?;

        if found != self.past_digest {
            self.require_only_expiries(&session, &selection, found, checked_at)?;
        }

        barrier.release(&session);
        Ok(())
    }

    /// Fails unless expired keys are the whole difference between the past and `found`.
    fn require_only_expiries(
        &self,
        session: &Session<'_>,
        selection: &Selection<'_>,
        mut found: Digest,
        checked_at: TimeStamp,
    ) -> Result<()> {
        let mismatch = |cause: &str| {
            Error::Mismatch(format!("the range still differs from that time: {cause}"))
        };

        let is_explained = match selection.kind {
            // Only a new comparison can tell.
            KeyKind::Raw => {
                Undo::prepare(self.cluster, self.options)?
                    .counts
                    .differences()
                    == 0
            }
            KeyKind::Txn => {
                let expired = self.expired_pairs(session, selection, checked_at);

                found.add(expired.map_err(|error| {
                    mismatch(&format!(
                        "a client has written to it meanwhile, or keys have expired (failed to \
                         read their deadlines: {error})"
                    ))
                })?);
                found == self.past_digest
            }
        };

        match is_explained {
            true => Ok(()),
            false => Err(mismatch("a client has written to it meanwhile")),
        }
    }

    /// Returns the digest of the pairs that the undo has kept, and that have expired since.
    fn expired_pairs(
        &self,
        session: &Session<'_>,
        selection: &Selection<'_>,
        checked_at: TimeStamp,
    ) -> Result<Digest> {
        let gateway = Gateway(session.client().in_keyspace(selection.keyspace_id));

        let search = || gateway.keys_expired_between(selection.range, self.compared_at, checked_at);
        let mut keys = session.retry(|| session.wait_for(RESUME_TIME, search()))?;

        self.differences.for_each(|written_key, _| {
            keys.remove(written_key);
            Ok(())
        })?;

        let mut digest = Digest::default();
        for key in keys {
            let stored = session.retry(|| session.wait(gateway.get(&key, self.compared_at)))?;

            if let Some(stored) = stored {
                digest.add_pair(&key, &stored.value, 0);
            }
        }

        if digest.pairs > 0 {
            let text = format!("{} keys with a TTL have expired meanwhile", digest.pairs);
            session.monitor().notice(&text);
        }
        Ok(digest)
    }

    /// Returns a name that only a repetition of this undo has.
    fn barrier_id(&self) -> String {
        const HASH_BYTES: usize = 8;

        let UndoOptions {
            kind, range, ts, ..
        } = self.options;
        let identity = (self.cluster.client.keyspace_name(), kind, range, ts);
        let hash = sha256(format!("{identity:?}").as_bytes());

        format!("tikv-ctl-undo-{}", hex::encode(&hash[..HASH_BYTES]))
    }

    fn write(
        &self,
        session: &Session<'_>,
        selection: &Selection<'_>,
        hold_gc: impl Fn() -> Result<()>,
    ) -> Result<()> {
        let unchanged_since = self.compared_at;
        let mut batcher = Batcher::new(session, Pass::Write { unchanged_since });
        let mut held_at = session.now();

        self.differences.for_each(|key, difference| {
            if session.now() - held_at >= RESUME_TIME / 4 {
                hold_gc()?;
                held_at = session.now();
            }

            let (expiry, value) = difference.split_first_chunk().unzip();
            let expires_at = expiry.copied().map(u64::from_be_bytes);

            let change = Change {
                kind: selection.kind,
                key: key.to_vec(),
                value: value.map(<[u8]>::to_vec),
                expires_at: expires_at.filter(|seconds| *seconds > 0),
            };
            batcher.push(selection.keyspace_id, change)
        })?;
        batcher.finish().map(drop)
    }
}
