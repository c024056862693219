//! Copies one section of a backup.
//!
//! Ingests, range deletions and recoveries change what a client reads, and leave no version above
//! the earlier backup's timestamp. No log of them can be complete: a recovery loses the log with
//! the writes. So an incremental backup compares instead:
//!
//! 1. It copies the changes in each segment of the earlier backup. From the same engine snapshot,
//!    the store computes the digest at the earlier timestamp: the base of those changes.
//! 2. If the base differs from what the earlier backup has recorded, it drops the changes.
//! 3. It copies whole whatever is not covered then.
//!
//! Raw keys have no changes to copy. Their base is what they are now, so a segment is either
//! unchanged or copied whole. A full backup has only step 3.

use cluster_control::DigestRequest;
use kvproto::brpb::{BackupRequest, CompressionType};
use txn_types::KeyRange;

use super::parts::{CopiedPart, Record};
use super::plan::keyspace_bounds;
use super::{Backup, Compression};
use crate::keys::Keys;
use crate::manifest::{CopyMode, Section};
use crate::scan::{Part, Scan};
use crate::workers::Phase;
use crate::{Error, KeyKind, Result};

/// Compression takes most of the time of a backup.
const ZSTD_LEVEL: i32 = 1;

impl Backup<'_> {
    pub(super) fn copy_section(&self, section: &Section) -> Result<()> {
        let kind = section.kind;
        let earlier = self
            .earlier
            .as_ref()
            .and_then(|earlier| earlier.section(kind));

        if let Some(earlier) = earlier {
            let comparable = earlier.segments.iter().filter(|segment| {
                segment.contents.is_some() && self.session.cluster.computes_digests()
            });
            let ranges = comparable.map(|segment| &segment.range);
            self.copy_missing(section, CopyMode::Changes, ranges)?;

            let dropped = self
                .parts
                .lock()
                .drop_inapplicable_changes(kind, &earlier.segments);
            self.drop_files(&dropped);
        }

        self.copy_missing(section, CopyMode::Whole, [&section.range].into_iter())
    }

    /// Copies what no part covers yet of `ranges`. No new part spans two of them.
    fn copy_missing<'a>(
        &self,
        section: &Section,
        copy: CopyMode,
        ranges: impl Iterator<Item = &'a KeyRange>,
    ) -> Result<()> {
        let keys = self.session.cluster.keys(section.kind)?;
        let bounds = keyspace_bounds(keys, &self.manifest.keyspaces);
        let covered = self.parts.lock().covered(section.kind);

        let gaps = ranges.flat_map(|range| covered.gaps_in(range));
        let missing: Vec<KeyRange> = gaps.flat_map(|gap| gap.cut(&bounds)).collect();

        let take = |_, part: Part| {
            let part = copied_part(section, copy, part)?;
            self.parts.lock().add(part);
            Ok(())
        };
        let renew = || self.renew();
        let phase = Phase::new("backup", &renew);
        self.scan(keys, section, copy).run(phase, &missing, &take)
    }

    fn scan(&self, keys: Keys, section: &Section, copy: CopyMode) -> Scan<'_> {
        let has_raw_section = self.manifest.section(KeyKind::Raw).is_some();
        let digests = Some(DigestRequest {
            origin_secs: section.origin_secs,
            skips_txn_values: section.skips_txn_values,
            rejects_raw_keys: section.kind == KeyKind::Txn && has_raw_section,
            ..DigestRequest::default()
        });

        let mut request = self.request(keys, copy);
        if (keys.kind, copy) == (KeyKind::Raw, CopyMode::Changes) {
            return Scan::without_files(&self.session, keys, request, digests);
        }

        let local = self.archive.local();
        if local.is_none() {
            request.set_storage_backend(self.archive.backend.clone());
        }
        Scan {
            session: &self.session,
            keys,
            request,
            digests,
            local,
        }
    }

    fn request(&self, keys: Keys, copy: CopyMode) -> BackupRequest {
        let start_ts = match copy {
            CopyMode::Whole => 0,
            CopyMode::Changes => self.meta.get_start_version(),
        };

        let mut request = keys.request(start_ts, self.meta.get_end_version());
        request.set_cluster_id(self.meta.get_cluster_id());
        request.set_cipher_info(self.archive.cipher.clone());

        request.set_compression_level(ZSTD_LEVEL);
        request.set_compression_type(match self.options.compression {
            Compression::Zstd => CompressionType::ZSTD,
            Compression::Lz4 => CompressionType::LZ4,
            Compression::Snappy => CompressionType::SNAPPY,
        });

        let workers = self.session.worker_count() as u64;
        let bytes_per_second = self.options.bytes_per_second.unwrap_or(0);
        request.set_rate_limit(bytes_per_second.div_ceil(workers));
        request
    }
}

fn copied_part(section: &Section, copy: CopyMode, part: Part) -> Result<CopiedPart> {
    let Part {
        range,
        mut files,
        digests,
    } = part;

    if section.skips_txn_values && digests.is_none() {
        return Err(Error::Unsupported(
            "it cannot tell raw keys from transactional ones".to_owned(),
        ));
    }

    let (at_start, contents) = match digests {
        Some(digests) => (digests.at_start, Some(digests.at_end)),
        None => (None, None),
    };
    let base = match (copy, section.kind) {
        (CopyMode::Whole, _) => None,
        (CopyMode::Changes, KeyKind::Txn) => at_start,
        (CopyMode::Changes, KeyKind::Raw) => {
            files.clear();
            contents.clone()
        }
    };

    let record = Record {
        kind: section.kind,
        copy,
        base,
        contents,
    };
    Ok(CopiedPart {
        range,
        files,
        record,
    })
}
