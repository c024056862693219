//! A restore of a chain of backups.
//!
//! 1. It checks the chain and its files, and that the range is empty. Nothing has changed so far.
//! 2. It creates the missing keyspaces, claims the range in PD, and checks again that it is empty.
//! 3. If it is resumed, it compares the target with the last backup, to find what is missing.
//! 4. It loads that. Each backup gets a new timestamp from the target. The old ones could lie ahead
//!    of its clock or below a deletion, and would change what a read of the target's past finds.
//! 5. It compares what a client reads with the last backup, and repeats step 4 once for the ranges
//!    that differ.
//!
//! Neither a resumed nor a repeated load replaces what a client has written meanwhile.
//! [`crate::concurrent_writes`] has the argument.

mod download;
mod keyspaces;
mod point;
mod record;
mod target;
mod zones;

use std::sync::atomic::{AtomicU64, Ordering};

use api_version::ApiVersion;
use cluster_control::RESTORE_PREFIX;
use external_storage::sha256;
use kvproto::brpb::File;
use parking_lot::Mutex;
use protobuf::Message as _;
use txn_types::{KeyRange, RangeSet, TimeStamp, overlapping};

use self::keyspaces::KeyspaceIds;
pub use self::point::{PointRestore, PointRestoreSummary};
use self::record::{Claim, Record};
use self::target::{Target, Unit};
use self::zones::{Rewrite, Zone};
use crate::check::{Caveat, OtherKeys, Verdict, mismatch};
use crate::manifest::{Section, WRITER};
use crate::session::Session;
use crate::stored::StoredBackup;
use crate::workers::Phase;
use crate::{BackupSummary, Check, Cluster, Error, Location, Result, Totals};

/// The times that one run loads a range before it fails for a difference there.
const LOADS_MAX: usize = 2;

/// How a restore treats its backups and its target.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Restores although the range has keys. Those that no backup of the chain has stay. A
    /// [`PointRestore`] ignores this.
    pub overwrites: bool,
    /// Checks only that the files exist. A damaged one then stops the restore halfway.
    pub skips_verification: bool,
    /// Restores only this keyspace of the backup: into the cluster's keyspace if it has one, and
    /// else under its own name.
    pub source_keyspace: Option<String>,
    /// Restores keys under the keyspace ids that they had, whichever names those have in the
    /// target, and creates no keyspace. A backup that records no names needs this.
    pub keeps_keyspace_ids: bool,
    /// Restores a time at which a log is incomplete for the keys of a range deletion or an ingest.
    /// Those may be out of date, and a warning names them. All others are exact.
    pub allows_gaps: bool,
}

/// The description of a finished restore.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreSummary {
    /// The backups of the chain.
    pub backups: Vec<BackupSummary>,
    /// What each of them has of the restored keyspaces.
    pub totals: Vec<Totals>,
    /// The names of the keyspaces that it has created.
    pub created_keyspaces: Vec<String>,
    /// How the target compares with the source of the last backup.
    pub check: Check,
}

/// A restore that has checked its backups and its target. See the [crate](crate) for an example.
pub struct Restore<'a> {
    session: Session<'a>,
    chain: Vec<StoredBackup>,
    zones: Vec<Zone>,
    /// The ids of the keyspaces that exist in the target so far.
    keyspace_ids: KeyspaceIds,
    /// The name of the record and of the GC barrier.
    id: String,
    record: Mutex<Record>,
    is_resumed: bool,
    /// Those of this run. The record has what an interrupted run has begun with.
    options: RestoreOptions,
    empty_kinds: EmptyKinds,
}

/// What a restore does with a kind of keys of which its backups have no pair.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EmptyKinds {
    /// The target may have keys of that kind.
    LeftOut,
    /// They count when the target must be empty. A log may have such keys later on.
    Restored,
}

impl<'a> Restore<'a> {
    /// Checks a full backup with the incremental ones that follow it, and the target. It changes
    /// nothing. If the same restore was interrupted less than an hour ago, it resumes that one.
    ///
    /// # Errors
    ///
    /// [`Error::Damaged`] for a missing or altered file, [`Error::Invalid`] if the backups do not
    /// fit each other or the cluster, and [`Error::TargetNotEmpty`].
    pub fn prepare(
        cluster: &'a Cluster,
        from: &[Location],
        options: &RestoreOptions,
    ) -> Result<Restore<'a>> {
        let session = Session::new(cluster);
        let chain = open_chain(&session, from, options)?;

        let restore = Restore::of_chain(session, chain, options, EmptyKinds::LeftOut)?;
        restore.record.lock().require_time(None)?;
        Ok(restore)
    }

    fn of_chain(
        session: Session<'a>,
        chain: Vec<StoredBackup>,
        options: &RestoreOptions,
        empty_kinds: EmptyKinds,
    ) -> Result<Restore<'a>> {
        let cluster = session.cluster;
        let target_keyspace = session.client().keyspace_name();
        let zones = zones::zones_of(&chain, cluster.api_version, target_keyspace, options)?;
        let keyspace_ids = keyspaces::existing(&session, &zones)?;

        for backup in &chain {
            check_files(&session, backup, options)?;
        }

        let id = id_of(&chain, target_keyspace, options);
        let mut interrupted = Record::load_recent(&session, &id)?;

        // The replay of a log has changed the base, so that is loaded again on top of it.
        let replaying = interrupted.take_if(|record| record.replays_until.is_some());
        let mut new_record = Record::new(options);
        if let Some(record) = replaying.filter(|_| !options.overwrites) {
            new_record.overwrites = true;
            new_record.replays_until = record.replays_until;
            new_record.timestamps = record.timestamps;
        }

        // A restore that has loaded nothing starts anew, because any key in the range is a
        // client's. So does one that is now to overwrite: it must ignore the other keys.
        let can_resume = |record: &Record| {
            !record.timestamps.is_empty() && (record.overwrites || !options.overwrites)
        };
        let interrupted = interrupted.filter(can_resume);

        let restore = Restore {
            session,
            chain,
            zones,
            keyspace_ids,
            id,
            is_resumed: interrupted.is_some(),
            options: options.clone(),
            empty_kinds,
            record: Mutex::new(interrupted.unwrap_or(new_record)),
        };
        restore.require_free_target()?;
        Ok(restore)
    }

    /// Returns the sections to restore.
    fn sections(&self) -> Vec<&Section> {
        let last = self.chain.last().expect("a chain has a backup");
        let all = &last.manifest.sections;

        let has_pairs = |section: &&Section| {
            let has_files = |backup: &StoredBackup| !backup.groups(section.kind).is_empty();
            self.chain.iter().any(has_files) || section.has_pairs_in_digests()
        };

        let with_pairs: Vec<&Section> = all.iter().filter(has_pairs).collect();
        match with_pairs.is_empty() || self.empty_kinds == EmptyKinds::Restored {
            true => all.iter().collect(),
            false => with_pairs,
        }
    }

    /// Returns the zones of a section whose place in the target is known.
    fn placed_zones(&self, section: &Section) -> Vec<(&Zone, Rewrite)> {
        let rewrite_of = |zone: &Zone| match &zone.keyspace {
            Some(keyspace) => {
                let new_id = self.keyspace_ids.get(&keyspace.name)?;
                Some(Rewrite::between(zone.kind, keyspace.id, *new_id))
            }
            None => Some(Rewrite::default()),
        };

        let zones = self.zones.iter().filter(|zone| zone.kind == section.kind);
        zones
            .filter_map(|zone| Some((zone, rewrite_of(zone)?)))
            .collect()
    }

    /// A keyspace that is yet to be created has none. PD will give it an id without data.
    fn target_ranges(&self, section: &Section) -> Vec<KeyRange> {
        let zones = self.placed_zones(section).into_iter();
        zones
            .map(|(zone, rewrite)| rewrite.apply(&zone.source))
            .collect()
    }

    fn claims(&self) -> Vec<Claim> {
        let mut claims = Vec::new();

        for section in self.sections() {
            let kind = section.kind;
            let merged = RangeSet::from_iter(self.target_ranges(section));

            claims.extend(
                merged
                    .ranges()
                    .iter()
                    .cloned()
                    .map(|range| Claim { kind, range }),
            );
        }
        claims
    }

    /// A restore that neither resumes nor overwrites needs an empty range for itself.
    fn require_free_target(&self) -> Result<()> {
        if !self.needs_free_target() {
            return Ok(());
        }
        record::require_unclaimed(&self.session, &self.id, &self.claims())?;

        for section in self.sections() {
            let ranges = self.target_ranges(section);
            let keys = self.session.cluster.keys(section.kind)?;
            self.session
                .require_empty(keys, &ranges, section.skips_txn_values)?;
        }
        Ok(())
    }

    fn needs_free_target(&self) -> bool {
        !self.is_resumed && !self.record.lock().overwrites
    }

    /// Fails if another run of the same restore has loaded data since this one was prepared. This
    /// one must then neither replace nor end their common record.
    fn require_no_other_run(&self) -> Result<()> {
        if self.needs_free_target()
            && let Some(other) = Record::load_recent(&self.session, &self.id)?
            && (!other.timestamps.is_empty() || other.replays_until.is_some())
        {
            return Err(other.unfinished_error());
        }
        Ok(())
    }

    /// Restores the chain.
    ///
    /// # Errors
    ///
    /// [`Error::Mismatch`] if a client has written to the range, or if a range still differs from
    /// the backup after it was loaded again.
    /// After any error the restore can be resumed, or [abandoned](Cluster::abandon_restores).
    pub fn run(mut self) -> Result<RestoreSummary> {
        let timestamps = self.new_timestamps()?;
        let summary = self.load(&timestamps)?;

        record::end(&self.session, &self.id)?;
        Ok(summary)
    }

    /// Returns a timestamp for each backup, below those of all writes that begin afterwards.
    fn new_timestamps(&self) -> Result<Vec<TimeStamp>> {
        self.session.ingest_timestamps(self.chain.len())
    }

    /// Saves the timestamps of a load before it begins. A resumed restore must know of every
    /// timestamp that any data has.
    fn save_timestamps(&self, timestamps: &[TimeStamp]) -> Result<()> {
        let numbers = timestamps.iter().map(|ts| ts.into_inner());
        self.record.lock().timestamps.extend(numbers);

        self.renew(timestamps[0])
    }

    /// Returns the timestamps of all loads so far, of earlier runs too, in ascending order.
    fn saved_timestamps(&self) -> Vec<TimeStamp> {
        let record = self.record.lock();
        record
            .timestamps
            .iter()
            .copied()
            .map(TimeStamp::new)
            .collect()
    }

    /// Steps 2 to 5, with `timestamps` for the first load. The record stays.
    fn load(&mut self, timestamps: &[TimeStamp]) -> Result<RestoreSummary> {
        if self.is_resumed {
            let notice = "resuming the restore; it loads the ranges that differ from the backup";
            self.session.monitor().notice(notice);
        }

        let created_keyspaces =
            keyspaces::create_missing(&self.session, &self.zones, &mut self.keyspace_ids)?;

        self.claim_range(timestamps[0])?;
        self.save_timestamps(timestamps)?;

        let mut check = Check::default();
        for section in self.sections() {
            self.restore_section(section, timestamps, &mut check)?;
        }

        Ok(RestoreSummary {
            backups: self.chain.iter().map(StoredBackup::summary).collect(),
            totals: self
                .chain
                .iter()
                .map(|backup| self.totals_in_zones(backup))
                .collect(),
            created_keyspaces,
            check,
        })
    }

    /// The checks of a log can take long. Each restore saves its claims before it looks again, so
    /// of two at least one sees the other's claims or its keys.
    fn claim_range(&self, began_at: TimeStamp) -> Result<()> {
        self.require_no_other_run()?;

        self.record.lock().claims = self.claims();
        self.renew(began_at)?;

        let checked = self.require_free_target();
        if checked.is_err() {
            // It has loaded nothing. The failed check has stopped its session, so this needs a new
            // one. After a failure the record expires by itself.
            let _ = record::end(&Session::new(self.session.cluster), &self.id);
        }
        checked
    }

    fn totals_in_zones(&self, backup: &StoredBackup) -> Totals {
        let mut totals = Totals::default();

        for zone in &self.zones {
            totals.add(backup.totals_in(zone.kind, &zone.source));
        }
        totals
    }

    /// Renews the record and the GC barrier. The barrier stays below the first load of any run, so
    /// that the commits of clients since then can still be found.
    fn renew(&self, began_at: TimeStamp) -> Result<()> {
        let first_ts = self.saved_timestamps().first().copied().unwrap_or(began_at);
        record::barrier_of(&self.session, &self.id).hold(&self.session, first_ts.prev())?;

        let record = self.record.lock().clone();
        record.save(&self.session, &self.id)
    }

    fn restore_section(
        &self,
        section: &Section,
        first_timestamps: &[TimeStamp],
        check: &mut Check,
    ) -> Result<()> {
        let keys = self.session.cluster.keys(section.kind)?;
        let record = self.record.lock().clone();
        let target = Target {
            session: &self.session,
            keys,
            chain: &self.chain,
            section,
            others: match record.overwrites {
                true => OtherKeys::beside(keys),
                false => OtherKeys::None,
            },
            renew: &|| self.renew(first_timestamps[0]),
        };

        let zones = self.placed_zones(section);
        let mut pending = units_of(section, &zones);

        if target.lacks_digests_of_changes() {
            check.add(Caveat::OnlyChanges);
        }

        if self.is_resumed {
            let written_at = self.record.lock().timestamps.clone();
            let verdicts = target.compare(&pending, &written_at)?;

            let compared = pending.into_iter().zip(verdicts);
            let unequal = compared.filter(|(_, verdict)| *verdict != Some(Verdict::Equal));
            pending = unequal.map(|(unit, _)| unit).collect();

            if !self.options.overwrites {
                target.require_no_client_writes(&pending, &self.saved_timestamps())?;
            }
        }

        let mut timestamps = first_timestamps.to_vec();
        for loads in 1..=LOADS_MAX {
            let mut different = Vec::new();

            for (unit, verdict) in self.load_and_compare(&target, pending, &timestamps)? {
                match verdict {
                    Verdict::Equal => {}
                    Verdict::Unproven(caveat) => check.add(caveat),
                    Verdict::Different(difference) if loads == LOADS_MAX => {
                        return Err(mismatch(keys, &unit.target(), &difference));
                    }
                    Verdict::Different(_) => different.push(unit),
                }
            }

            if different.is_empty() {
                break;
            }

            timestamps = self.new_timestamps()?;
            let own_timestamps = [first_timestamps, timestamps.as_slice()].concat();
            target.require_no_client_writes(&different, &own_timestamps)?;
            self.save_timestamps(&timestamps)?;

            let warning = format!(
                "{} ranges differ from the backup; loading them again",
                different.len()
            );
            self.session.monitor().warn(&warning);
            pending = different;
        }
        Ok(())
    }

    fn load_and_compare<'u>(
        &self,
        target: &Target<'_>,
        units: Vec<Unit<'u>>,
        timestamps: &[TimeStamp],
    ) -> Result<Vec<(Unit<'u>, Verdict)>> {
        target.load(&units, timestamps)?;

        let written_at = self.record.lock().timestamps.clone();
        let verdicts = target.compare(&units, &written_at)?;
        let mut compared = Vec::new();
        let mut without_digest = Vec::new();
        for (unit, verdict) in units.into_iter().zip(verdicts) {
            match verdict {
                Some(verdict) => compared.push((unit, verdict)),
                None => without_digest.push(unit),
            }
        }

        let verdicts = target.compare_files(&without_digest, timestamps)?;
        compared.extend(without_digest.into_iter().zip(verdicts));
        Ok(compared)
    }
}

/// Returns the segments of a section that are in one of `zones`.
fn units_of<'a>(section: &'a Section, zones: &'a [(&Zone, Rewrite)]) -> Vec<Unit<'a>> {
    let mut units = Vec::new();

    for (zone, rewrite) in zones {
        let segments = overlapping(&section.segments, |segment| &segment.range, &zone.source);

        units.extend(segments.iter().filter_map(|segment| {
            Some(Unit {
                source: segment.range.intersection(&zone.source)?,
                rewrite,
                expected: segment.contents.as_ref(),
            })
        }));
    }
    units
}

/// Reads the metadata of a chain, and checks that its backups follow each other and fit the
/// cluster.
fn open_chain(
    session: &Session<'_>,
    locations: &[Location],
    options: &RestoreOptions,
) -> Result<Vec<StoredBackup>> {
    let mut chain: Vec<StoredBackup> = Vec::new();

    for location in locations {
        let backup = StoredBackup::open(&session.storages, location)?;
        check_api_version(&backup, session.cluster.api_version, options)?;

        let name = backup.name();
        let since = backup.meta.get_start_version();
        match chain.last() {
            None if since != 0 => {
                return Err(Error::Invalid(format!(
                    "{name} is incremental: list its full backup first"
                )));
            }
            Some(earlier) if !follows(&backup, earlier) => {
                return Err(Error::Invalid(format!(
                    "{name} is not the incremental backup that follows {}",
                    earlier.name()
                )));
            }
            _ => chain.push(backup),
        }
    }

    match chain.is_empty() {
        true => Err(Error::Invalid("no backup is named".to_owned())),
        false => Ok(chain),
    }
}

fn follows(backup: &StoredBackup, earlier: &StoredBackup) -> bool {
    let since = backup.meta.get_start_version();

    since != 0
        && since == earlier.meta.get_end_version()
        && backup.meta.get_cluster_id() == earlier.meta.get_cluster_id()
        && backup.manifest.covers(&earlier.manifest)
        && (backup.manifest.lists_keyspaces() || !earlier.manifest.lists_keyspaces())
}

fn check_api_version(
    backup: &StoredBackup,
    target: ApiVersion,
    options: &RestoreOptions,
) -> Result<()> {
    let name = backup.name();
    let labelled = ApiVersion::from(backup.meta.get_api_version());

    // `br backup txn` labels every backup as one of API V1.
    let may_be_v2 =
        backup.meta.get_is_txn_kv() && !backup.meta.get_br_version().starts_with(WRITER);

    match target {
        _ if labelled == target => Ok(()),
        ApiVersion::V2 if may_be_v2 && options.keeps_keyspace_ids => Ok(()),
        ApiVersion::V2 if may_be_v2 => Err(Error::UnnamedKeyspaces(format!(
            "{name}, if BR has taken it from a cluster with API V2,"
        ))),
        _ => Err(Error::Invalid(format!(
            "{name} is a backup of API {labelled:?}, but the cluster has API {target:?}"
        ))),
    }
}

fn check_files(
    session: &Session<'_>,
    backup: &StoredBackup,
    options: &RestoreOptions,
) -> Result<()> {
    let files: Vec<&File> = backup.files().collect();

    let check = |file: &&File, bytes: &AtomicU64| {
        bytes.fetch_add(file.get_size(), Ordering::Relaxed);

        match options.skips_verification {
            true => backup.archive.check_presence(file),
            false => backup.archive.check_file(file),
        }
    };

    let result = session.run_tasks(Phase::plain("checking the files"), &files, check);
    result.map_err(|error| match error {
        Error::Damaged(problem) => {
            Error::Damaged(format!("{} is damaged: {problem}", backup.name()))
        }
        error => error,
    })
}

/// Returns a name that only the same restore has.
fn id_of(
    chain: &[StoredBackup],
    target_keyspace: Option<&str>,
    options: &RestoreOptions,
) -> String {
    const HASH_BYTES: usize = 8;

    let placement = (
        target_keyspace,
        &options.source_keyspace,
        options.keeps_keyspace_ids,
    );
    let mut identity = format!("{placement:?}").into_bytes();
    for backup in chain {
        identity.extend(sha256(&backup.meta.write_to_bytes().unwrap_or_default()));
    }

    format!(
        "{RESTORE_PREFIX}{}",
        hex::encode(&sha256(&identity)[..HASH_BYTES])
    )
}
