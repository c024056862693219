//! A restore to a point in time: a base backup, and the log since then.
//!
//! 1. It chooses the latest base from which the time can be reached, and checks that base. If
//!    that is damaged, an earlier one may do.
//! 2. It folds the log, and checks that every change has its value and a place in the target.
//!    Nothing has changed so far.
//! 3. It restores the base.
//! 4. It writes the last change of each key as a client does, so above all versions of the base and
//!    whatever GC does meanwhile.
//! 5. It reads all those keys back.

use std::collections::BTreeMap;
use std::time::Duration;

use api_version::ApiVersion;
use client::{Client, RawClient};
use futures::TryFutureExt as _;
use txn_types::{KeyRange, TimeStamp};

use super::keyspaces::{self, KeyspaceIds};
use super::zones::Zone;
use super::{EmptyKinds, Restore, RestoreOptions, RestoreSummary};
use crate::archive::Archive;
use crate::error::{Attempt, Failure};
use crate::keys::keyspace_id_in;
use crate::log::catalog::Base;
use crate::log::fold::{Change, Folded, fold};
use crate::log::stored::{LogGap, StoredLog, describe_windows, show};
use crate::session::Session;
use crate::{Cluster, Error, KeyKind, Location, Result};

/// A transaction or a read ends after this many keys or bytes.
const BATCH_KEYS: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;
/// A value may be gone this long before its time, by the clock of this machine.
const EXPIRY_SLACK_SECONDS: u64 = 10;
/// Progress is reported at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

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
    replay: Replay<'a>,
    ts: TimeStamp,
}

impl<'a> PointRestore<'a> {
    /// Checks a log of [`Cluster::start_log`] and the target, and changes nothing. It needs space
    /// for the log since the base in the temporary directory.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`], with the times that are available, if the log cannot restore `ts`. And
    /// the errors of [`Restore::prepare`].
    pub fn prepare(
        cluster: &'a Cluster,
        from: &Location,
        ts: TimeStamp,
        options: &RestoreOptions,
    ) -> Result<PointRestore<'a>> {
        let session = Session::new(cluster);
        let archive = Archive::open(&session.storages, from)?;
        let log = StoredLog::open_until_loss(archive, &cluster.monitor)?;

        match log.loss_error() {
            Some(error) if ts > log.checkpoint => return Err(error),
            Some(error) => session.monitor().warn(&error.to_string()),
            None => {}
        }

        let (chosen, base) = choose_base(&session, &log, from, ts, options)?;
        session
            .monitor()
            .notice("reading the log since the base backup");

        let replay = Replay {
            folded: fold(&session, &log, chosen.settled_at.into(), ts)?,
            zones: base.zones.clone(),
            is_confined: is_confined(&session, options),
            keeps_keyspace_ids: options.keeps_keyspace_ids,
            session,
        };
        replay
            .folded
            .for_each(|change| replay.zone_of(&change).map(drop))?;

        Ok(PointRestore { base, replay, ts })
    }

    /// Restores. No client may use the range meanwhile.
    ///
    /// # Errors
    ///
    /// Those of [`Restore::run`]. After an error in the replay of the log, only a restore with
    /// [`RestoreOptions::overwrites`] starts again.
    pub fn run(self) -> Result<PointRestoreSummary> {
        let PointRestore { base, replay, ts } = self;

        let base = base.run()?;
        let keyspace_ids = keyspaces::existing(&replay.session, &replay.zones)?;

        let changed_keys = replay.in_batches("replayed", &keyspace_ids, Replay::write)?;
        replay.in_batches("checked", &keyspace_ids, Replay::check)?;
        Ok(PointRestoreSummary {
            base,
            ts,
            changed_keys,
        })
    }
}

/// Returns the latest intact base from which the log reaches `ts`, ready to be restored.
fn choose_base<'a, 'l>(
    session: &Session<'a>,
    log: &'l StoredLog,
    from: &Location,
    ts: TimeStamp,
    options: &RestoreOptions,
) -> Result<(&'l Base, Restore<'a>)> {
    let latest_first = log.catalog.bases.iter().rev();
    let mut first_damage = None;

    for base in latest_first.filter(|base| base.ended_at <= ts.into_inner()) {
        let location = [from.child(&base.path)];
        let prepared = check_reach(session, log, base, &location, ts, options).and_then(|()| {
            Restore::prepare_with(session.cluster, &location, options, EmptyKinds::Restored)
        });

        match prepared {
            Ok(restore) => return Ok((base, restore)),
            Err(damage @ (Error::Damaged(_) | Error::Storage(_))) => {
                let warning = format!("skipping {}: {damage}", base.path);
                session.monitor().warn(&warning);
                first_damage.get_or_insert(damage);
            }
            // A gap that ends the window of this base also ends those of the earlier ones.
            Err(Error::Invalid(_)) if first_damage.is_some() => break,
            Err(error) => return Err(error),
        }
    }

    Err(first_damage
        .unwrap_or_else(|| outside_windows(log, &log.gaps_in(&[KeyRange::default()]), ts)))
}

/// Fails unless the log reaches `ts` from `base`, which is at `location`.
fn check_reach(
    session: &Session<'_>,
    log: &StoredLog,
    base: &Base,
    location: &[Location],
    ts: TimeStamp,
    options: &RestoreOptions,
) -> Result<()> {
    // A gap in one keyspace does not stand in the way of another.
    let restored_ranges = if is_confined(session, options) {
        let chain = super::open_chain(session, location, options)?;
        let api_version = session.cluster.api_version;
        let target_keyspace = session.client().keyspace_name();

        let zones = super::zones::zones_of(&chain, api_version, target_keyspace, options)?;
        zones.iter().map(|zone| zone.source.encoded()).collect()
    } else {
        vec![KeyRange::default()]
    };
    let gaps = log.gaps_in(&restored_ranges);

    match log.window_of(base, &gaps) {
        Some(window) if ts <= window.to => Ok(()),
        _ => Err(outside_windows(log, &gaps, ts)),
    }
}

/// Returns whether the restore takes one keyspace, and leaves the other keys of the log out.
fn is_confined(session: &Session<'_>, options: &RestoreOptions) -> bool {
    session.client().keyspace_name().is_some() || options.source_keyspace.is_some()
}

fn outside_windows(log: &StoredLog, gaps: &[LogGap], ts: TimeStamp) -> Error {
    let available = describe_windows(&log.windows(gaps));

    let is_covered = log
        .catalog
        .bases
        .iter()
        .any(|base| base.ended_at <= ts.into_inner());
    let gap = gaps.iter().rfind(|gap| gap.complete_until < ts);
    let cause = match gap.filter(|_| is_covered && ts <= log.checkpoint) {
        Some(gap) => format!(
            ", because keys from \"{}\" on were deleted or ingested as a range at {}",
            gap.first_key.escape_ascii(),
            show(gap.ts)
        ),
        None => String::new(),
    };

    Error::Invalid(format!(
        "{} cannot restore {}{cause}: {available}",
        log.archive.name,
        show(ts)
    ))
}

/// Changes of one kind in one keyspace of the target. Their keys have no prefix.
struct Batch {
    kind: KeyKind,
    keyspace_id: Option<u32>,
    changes: Vec<Change>,
    bytes: usize,
}

struct Replay<'a> {
    session: Session<'a>,
    folded: Folded,
    zones: Vec<Zone>,
    is_confined: bool,
    keeps_keyspace_ids: bool,
}

impl Replay<'_> {
    fn source_keyspace_of(&self, change: &Change) -> Option<u32> {
        let has_keyspaces = self.session.cluster.api_version == ApiVersion::V2;
        keyspace_id_in(&change.key).filter(|_| has_keyspaces)
    }

    /// Returns `None` for a change that this restore leaves out.
    fn zone_of(&self, change: &Change) -> Result<Option<&Zone>> {
        let mut zones = self.zones.iter();
        let zone = zones.find(|zone| zone.kind == change.kind && zone.source.contains(&change.key));

        let is_named = zone.is_some_and(|zone| zone.keyspace.is_some());
        match self.source_keyspace_of(change) {
            Some(id) if !is_named && !self.is_confined && !self.keeps_keyspace_ids => {
                Err(Error::Invalid(format!(
                    "the log has keys of the keyspace with the id {id}, which is newer than the base \
                     backup: restore the others one by one, or keep the keyspace ids"
                )))
            }
            _ => Ok(zone),
        }
    }

    /// Passes all changes to `handle`, and returns their number.
    fn in_batches(
        &self,
        verb: &str,
        keyspace_ids: &KeyspaceIds,
        handle: fn(&Self, &Client, &Batch) -> Attempt<()>,
    ) -> Result<u64> {
        let session = &self.session;
        let mut count = 0;
        let mut report_at = session.now() + REPORT_INTERVAL;

        let mut finish = |batch: Batch| {
            let client = session.client().in_keyspace(batch.keyspace_id);
            session.retry(|| handle(self, &client, &batch))?;
            futures::executor::block_on(client.close());

            count += batch.changes.len() as u64;
            if session.now() >= report_at {
                report_at = session.now() + REPORT_INTERVAL;
                session
                    .monitor()
                    .notice(&format!("{verb} {count} keys of the log"));
            }
            session.check_stop()
        };

        let mut open: Option<Batch> = None;
        self.folded.for_each(|mut change| {
            let Some(zone) = self.zone_of(&change)? else {
                return Ok(());
            };

            let source_id = self.source_keyspace_of(&change);
            let named_id = zone
                .keyspace
                .as_ref()
                .and_then(|keyspace| keyspace_ids.get(&keyspace.name));
            let keyspace_id = named_id.copied().or(source_id);
            if let Some(source_id) = source_id {
                change.key.drain(..change.kind.prefix(source_id).len());
            }

            let is_closed = |batch: &mut Batch| {
                let is_full = batch.changes.len() >= BATCH_KEYS || batch.bytes >= BATCH_BYTES;
                is_full || (batch.kind, batch.keyspace_id) != (change.kind, keyspace_id)
            };
            if let Some(closed) = open.take_if(is_closed) {
                finish(closed)?;
            }

            let batch = open.get_or_insert_with(|| Batch {
                kind: change.kind,
                keyspace_id,
                changes: Vec::new(),
                bytes: 0,
            });
            batch.bytes += change.key.len() + change.value.as_ref().map_or(0, Vec::len);
            batch.changes.push(change);
            Ok(())
        })?;

        if let Some(last) = open {
            finish(last)?;
        }
        Ok(count)
    }

    /// Returns the seconds that a value has left, which are zero once it has expired.
    fn seconds_left(&self, change: &Change) -> Option<u64> {
        let now = self.session.runtime().clock.unix_millis() / 1000;
        change
            .expires_at
            .map(|expires_at| expires_at.saturating_sub(now))
    }

    /// The writes are blind, so a batch whose outcome is unknown can be repeated.
    fn write(&self, client: &Client, batch: &Batch) -> Attempt<()> {
        let written = async {
            if batch.kind == KeyKind::Raw {
                return self.write_raw(client.raw(), batch).await;
            }

            let mut transaction = client.begin().await?;
            for Change { key, value, .. } in &batch.changes {
                match value {
                    Some(value) => transaction.put(key, value.clone()).await?,
                    None => transaction.delete(key).await?,
                }
            }
            transaction.commit().await.map(drop)
        };

        self.session.wait(written.map_err(failure_of))
    }

    async fn write_raw(&self, raw: RawClient, batch: &Batch) -> client::Result<()> {
        let mut by_ttl = BTreeMap::<Option<u64>, Vec<_>>::new();
        let mut deleted = Vec::new();

        for change in &batch.changes {
            match (&change.value, self.seconds_left(change)) {
                (None, _) | (_, Some(0)) => deleted.push(&change.key),
                (Some(value), ttl) => by_ttl
                    .entry(ttl)
                    .or_default()
                    .push((&change.key, value.clone())),
            }
        }

        for (ttl, pairs) in by_ttl {
            match ttl {
                Some(seconds) => {
                    raw.clone()
                        .with_ttl(Duration::from_secs(seconds))
                        .batch_put(pairs)
                        .await?
                }
                None => raw.batch_put(pairs).await?,
            }
        }
        raw.batch_delete(deleted).await
    }

    fn check(&self, client: &Client, batch: &Batch) -> Attempt<()> {
        let keys = batch.changes.iter().map(|change| &change.key);
        let read = async {
            match batch.kind {
                KeyKind::Raw => client.raw().batch_get(keys).await,
                KeyKind::Txn => client.snapshot().await?.batch_get(keys).await,
            }
        };
        let found = self.session.wait(read.map_err(failure_of))?;

        let differs = |change: &&Change| {
            let found = found.get(&change.key);
            let may_have_expired = self
                .seconds_left(change)
                .is_some_and(|seconds| seconds <= EXPIRY_SLACK_SECONDS);
            found != change.value.as_ref() && !(found.is_none() && may_have_expired)
        };
        match batch.changes.iter().find(differs) {
            Some(change) => Err(Failure::Fatal(Error::Mismatch(format!(
                "the key \"{}\" differs from the log; has a client written it?",
                change.key.escape_ascii()
            )))),
            None => Ok(()),
        }
    }
}

fn failure_of(error: client::Error) -> Failure {
    match error {
        client::Error::Invalid(_) | client::Error::Rejected(_) => {
            Failure::Fatal(Error::Rejected(error.to_string()))
        }
        _ => Failure::Transient(error.to_string()),
    }
}
