//! Makes the keys of one kind in the target equal to the last backup of a chain.
//!
//! The unit is a segment of that backup. It is compared by its digest, and loaded from every backup
//! back to the last one that has copied it whole. Each backup has its own timestamp, so the order
//! of the loads does not matter.

use std::sync::atomic::{AtomicU64, Ordering};

use cluster_control::{Contents, DigestRequest};
use txn_types::{KeyRange, RangeSet, TimeStamp, overlapping};

use super::download::Download;
use super::zones::Rewrite;
use crate::check::{OtherKeys, TotalsComparison, Verdict, mismatch};
use crate::ingest::{Loader, REGION_BYTES};
use crate::keys::Keys;
use crate::manifest::{CopyMode, Section};
use crate::session::Session;
use crate::stored::{FileGroup, StoredBackup};
use crate::workers::{Phase, Renew};
use crate::{Error, KeyKind, Result, Totals};

/// A segment of the last backup, with its place in the target.
#[derive(Clone, Debug)]
pub(super) struct Unit<'a> {
    pub(super) source: KeyRange,
    pub(super) rewrite: &'a Rewrite,
    /// `None` if an earlier version has written the backup.
    pub(super) expected: Option<&'a Contents>,
}

impl Unit<'_> {
    pub(super) fn target(&self) -> KeyRange {
        self.rewrite.apply(&self.source)
    }
}

/// The load of one group of files, or of a part of it.
struct Load<'a> {
    /// The position of its backup in the chain.
    backup_index: usize,
    group: &'a FileGroup,
    rewrite: &'a Rewrite,
    target: KeyRange,
}

impl Load<'_> {
    fn bytes(&self) -> u64 {
        Totals::of(&self.group.files).bytes
    }

    /// Returns the key by which loads are ordered: the start for the full backup, and the end for
    /// an incremental one. An empty end is the greatest.
    fn position(&self) -> (bool, &[u8], usize) {
        let KeyRange { start, end } = &self.target;

        match self.backup_index {
            0 => (false, start, 0),
            backup_index => (end.is_empty(), end, backup_index),
        }
    }
}

pub(super) struct Target<'a> {
    pub(super) session: &'a Session<'a>,
    pub(super) keys: Keys,
    pub(super) chain: &'a [StoredBackup],
    /// The section of the last backup.
    pub(super) section: &'a Section,
    pub(super) others: OtherKeys,
    pub(super) renew: &'a Renew<'a>,
}

impl Target<'_> {
    /// Loads `units`. Each backup gets the timestamp at its position.
    pub(super) fn load(&self, units: &[Unit<'_>], timestamps: &[TimeStamp]) -> Result<()> {
        let loader = Loader::new(self.session);
        let loads = self.loads_for(units);

        if self.may_split() {
            loader.split_at(self.keys, &region_starts(&loads))?;
        }

        let phase = Phase::of_loads("restore", self.renew);

        let load_one = |load: &Load<'_>, bytes: &AtomicU64| {
            let download = Download {
                session: self.session,
                keys: self.keys,
                archive: &self.chain[load.backup_index].archive,
                files: &load.group.files,
                rewrite: load.rewrite,
                ts: timestamps[load.backup_index],
            };

            download.load(&loader, &load.target)?;

            bytes.fetch_add(load.bytes(), Ordering::Relaxed);
            Ok(())
        };
        self.session.run_tasks(phase, &loads, load_one)?;

        if !loads.is_empty() {
            loader.until_writable(self.keys);
        }
        Ok(())
    }

    /// Fails if another load of `units` could replace a client's write. `own_timestamps` are those
    /// of the earlier loads and of the next one.
    pub(super) fn require_no_client_writes(
        &self,
        units: &[Unit<'_>],
        own_timestamps: &[TimeStamp],
    ) -> Result<()> {
        let session = self.session;
        let ranges: Vec<KeyRange> = units.iter().map(Unit::target).collect();

        if self.keys.kind == KeyKind::Txn {
            return session.require_no_client_commits(&ranges, own_timestamps, self.renew);
        }

        // The stores cannot list the changes of raw keys, so any raw pair may be a client's.
        match session.require_empty(self.keys, &ranges, self.section.skips_txn_values) {
            Err(Error::TargetNotEmpty) => Err(mismatch(
                self.keys,
                &self.section.range,
                "it has pairs that a client may have written",
            )),
            result => result,
        }
    }

    /// Under API V1, transactional clients fail on a region boundary that is a raw key.
    fn may_split(&self) -> bool {
        let has_txn_files = |backup: &StoredBackup| !backup.groups(KeyKind::Txn).is_empty();

        self.keys.have_versions() || !self.chain.iter().any(has_txn_files)
    }

    /// Returns the loads in key order, so that an interruption leaves the first units complete.
    /// Each load of an incremental backup follows those of the full one that overlap it.
    fn loads_for<'a>(&'a self, units: &[Unit<'a>]) -> Vec<Load<'a>> {
        let kind = self.keys.kind;
        let copied_whole = |backup: &StoredBackup| {
            let section = backup.manifest.section(kind);
            section.map(Section::copied_whole).unwrap_or_default()
        };
        let copied_whole: Vec<RangeSet> = self.chain.iter().map(copied_whole).collect();

        let mut loads = Vec::new();
        for same_zone in units.chunk_by(|left, right| left.rewrite == right.rewrite) {
            let rewrite = same_zone[0].rewrite;
            let mut wanted: RangeSet = same_zone.iter().map(|unit| unit.source.clone()).collect();

            for (backup_index, backup) in self.chain.iter().enumerate().rev() {
                for range in wanted.ranges() {
                    let groups = overlapping(backup.groups(kind), |group| &group.range, range);

                    loads.extend(groups.iter().filter_map(|group| {
                        Some(Load {
                            backup_index,
                            group,
                            rewrite,
                            target: rewrite.apply(&group.range.intersection(range)?),
                        })
                    }));
                }
                wanted = wanted.without(&copied_whole[backup_index]);
            }
        }

        loads.sort_by(|left, right| left.position().cmp(&right.position()));
        loads
    }

    /// Compares the units that have a digest with what a client reads now. `written_at` are all
    /// timestamps of the restore.
    pub(super) fn compare(
        &self,
        units: &[Unit<'_>],
        written_at: &[u64],
    ) -> Result<Vec<Option<Verdict>>> {
        let with_digest = units.iter().filter(|unit| unit.expected.is_some());
        let ranges: Vec<KeyRange> = with_digest.map(Unit::target).collect();

        let origin_secs = self.section.origin_secs;
        let request = DigestRequest {
            origin_secs,
            skips_txn_values: self.section.skips_txn_values,
            written_at: match self.others {
                OtherKeys::Ignored => written_at.to_vec(),
                OtherKeys::None | OtherKeys::Counted => Vec::new(),
            },
            ..DigestRequest::default()
        };

        let found = self
            .session
            .read_digests(self.keys, &ranges, request, self.renew)?;
        let mut found = found.into_iter();

        let verdict_of = |unit: &Unit<'_>| {
            let expected = unit.expected?;
            Some(found.next()?.compare(expected, origin_secs, self.others))
        };
        Ok(units.iter().map(verdict_of).collect())
    }

    /// Returns whether an earlier version has written the last backup as an incremental one. Then
    /// nothing records what the source had as a whole.
    pub(super) fn lacks_digests_of_changes(&self) -> bool {
        let mut segments = self.section.segments.iter();
        segments.any(|segment| segment.contents.is_none() && segment.copy == CopyMode::Changes)
    }

    /// Compares units without a digest by the checksums of their files. They must have been loaded
    /// at `timestamps`, just now.
    pub(super) fn compare_files(
        &self,
        units: &[Unit<'_>],
        timestamps: &[TimeStamp],
    ) -> Result<Vec<Verdict>> {
        let ranges: Vec<KeyRange> = units.iter().map(Unit::target).collect();
        let mut verdicts = vec![Verdict::Equal; units.len()];

        // This version copies a range whole if it gets no digest, so only the last backup counts.
        let first_loaded_index = match self.lacks_digests_of_changes() {
            true => 0,
            false => self.chain.len() - 1,
        };

        for (backup, ts) in self.chain.iter().zip(timestamps).skip(first_loaded_index) {
            let found = self
                .session
                .read_totals(self.keys, &ranges, *ts, self.renew)?;

            for (unit_index, unit) in units.iter().enumerate() {
                let comparison = TotalsComparison {
                    others: self.others.in_totals(self.keys),
                    may_have_expired: self.keys.may_expire(),
                    has_new_prefix: unit.rewrite.changes_keys(),
                };
                let expected = backup.totals_in(self.keys.kind, &unit.source);
                let verdict = comparison.verdict(found[unit_index], expected);

                // The worst verdict of any backup stands.
                let worst = &mut verdicts[unit_index];
                if verdict != Verdict::Equal && !matches!(worst, Verdict::Different(_)) {
                    *worst = verdict;
                }
            }
        }
        Ok(verdicts)
    }
}

/// Returns the keys at which to split, so that no region gets much more than [`REGION_BYTES`].
fn region_starts(loads: &[Load<'_>]) -> Vec<Vec<u8>> {
    let mut starts = Vec::new();
    let mut bytes = 0;

    let mut by_start: Vec<&Load<'_>> = loads.iter().collect();
    by_start.sort_by_key(|load| &load.target.start);

    for load in by_start {
        if bytes >= REGION_BYTES && starts.last() != Some(&load.target.start) {
            starts.push(load.target.start.clone());
            bytes = 0;
        }
        bytes += load.bytes();
    }
    starts
}
