//! Checks a log: the hash of each object, and base plus log against the digests of the source.

use std::cmp::Reverse;
use std::fmt;

use cluster_control::Digest;
use log_format::RangeDigest;
use txn_types::{KeyRange, RangeSet, TimeStamp, index_containing, overlapping, user_keys_in};

use super::past::{Cut, Past};
use super::stored::{LogSummary, StoredLog, show};
use crate::outage::Storages;
use crate::{Error, KeyKind, Location, Monitor, Result};

/// How far a base and the log since then are proven equal to their source. Raw keys with a TTL are
/// not compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogComparison {
    /// Every key was equal at this time or a later one. It is the time of the base if some key has
    /// no digest since.
    pub until: TimeStamp,
    /// The ranges that were compared with a digest from after the base.
    pub ranges: usize,
}

impl fmt::Display for LogComparison {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let until = show(self.until);

        match self.ranges {
            0 => write!(
                formatter,
                "compared with the source only up to the base at {until}: the log has no digest since"
            ),
            ranges => write!(
                formatter,
                "equal to the source up to {until}, by the digests of {ranges} ranges"
            ),
        }
    }
}

impl Past<'_> {
    /// Returns the latest disjoint digests up to `ts_max` that overlap `keys`, in key order.
    fn latest_digests(&self, keys: &RangeSet, ts_max: TimeStamp) -> Vec<&RangeDigest> {
        let windows = self.log.windows_of(self.base, &self.log.all_gaps());

        let mut candidates = Vec::from_iter(&self.log.digests);
        candidates.retain(|digest| {
            let ts = TimeStamp::new(digest.ts);
            let wanted = overlapping(keys.ranges(), |range| range, &user_keys_in(&digest.range));

            ts <= ts_max && !wanted.is_empty() && windows.iter().any(|window| window.contains(ts))
        });
        candidates.sort_by_key(|digest| Reverse(digest.ts));

        let mut chosen: Vec<&RangeDigest> = Vec::new();
        for digest in candidates {
            if overlapping(&chosen, |other| &other.range, &digest.range).is_empty() {
                let index = chosen.partition_point(|other| other.range.start < digest.range.start);
                chosen.insert(index, digest);
            }
        }
        chosen
    }

    /// Compares `keys` with the latest digests up to `ts_max`.
    pub(crate) fn compare(&self, keys: &RangeSet, ts_max: TimeStamp) -> Result<LogComparison> {
        let expected = self.latest_digests(keys, ts_max);
        let cuts = Vec::from_iter(expected.iter().map(|digest| Cut {
            range: user_keys_in(&digest.range),
            ts: digest.ts.into(),
        }));

        for ((cut, expected), found) in cuts.iter().zip(expected).zip(self.digests_of(&cuts)?) {
            if (found.pairs, found.hash) != (expected.pairs, expected.hash) {
                return Err(Error::Mismatch(format!(
                    "{} differs from its source at {} in the keys from \"{}\" on: it has {} pairs, \
                     and the source had {}; take a new base, and pass --skip-verify to use the \
                     earlier times nevertheless",
                    self.log.archive.name,
                    show(cut.ts),
                    cut.range.start.escape_ascii(),
                    found.pairs,
                    expected.pairs
                )));
            }
        }

        let compared: RangeSet = cuts.iter().map(|cut| cut.range.clone()).collect();
        let uncompared = keys.without(&compared);

        let mut sections = self.backup.manifest.sections.iter();
        let is_complete = sections.all(|section| {
            overlapping(uncompared.ranges(), |range| range, &section.range).is_empty()
        });

        let oldest = cuts.iter().map(|cut| cut.ts).min().filter(|_| is_complete);
        Ok(LogComparison {
            until: oldest.unwrap_or(self.backup.meta.end_version.into()),
            ranges: cuts.len(),
        })
    }

    fn digests_of(&self, cuts: &[Cut]) -> Result<Vec<Digest>> {
        let mut digests = vec![Digest::default(); cuts.len()];
        if cuts.is_empty() {
            return Ok(digests);
        }

        self.monitor
            .notice("comparing the log with the digests of its source");
        let folded = self.fold(cuts)?;

        for kind in [KeyKind::Txn, KeyKind::Raw] {
            self.for_each_pair(cuts, &folded, kind, |pair| {
                let index = index_containing(cuts, |cut| &cut.range, &pair.key);

                if let (Some(index), Some(value), None) = (index, &pair.value, pair.expires_at) {
                    digests[index].add_pair(&pair.key, value, 0);
                }
                Ok(())
            })?;
        }
        Ok(digests)
    }
}

/// Like [`describe_log`](crate::describe_log), but also reads all entries and all base backups,
/// checks their hashes, and compares them with the digests of the source.
pub fn verify_log(location: &Location, monitor: &Monitor) -> Result<LogSummary> {
    Storages::without_cluster(monitor, |storages, _| {
        loop {
            let log = StoredLog::open(storages, location, monitor)?;

            match verify(&log, storages, monitor) {
                Err(Error::Damaged(_) | Error::Storage(_)) if !log.is_current()? => {
                    monitor.notice("the log was truncated meanwhile, starting again");
                }
                result => return result,
            }
        }
    })
}

fn verify(log: &StoredLog, storages: &Storages, monitor: &Monitor) -> Result<LogSummary> {
    log.require_whole()?;

    let bases = &log.catalog.bases;
    for base in bases {
        monitor.notice(&format!("checking {}", base.path));
        crate::verify(&log.location.child(&base.path), monitor)?;
    }

    monitor.notice(&format!("checking {} flushes", log.flushes.len()));
    for flush in &log.flushes {
        monitor.check_stop()?;

        for (object, piece) in flush.pieces() {
            log.read(flush, object, piece)?;
        }
    }

    let all_keys = RangeSet::from_iter([KeyRange::default()]);
    let mut summary = log.summary();

    for (index, base) in bases.iter().enumerate() {
        // A restore of a later time begins at the next base.
        let used_until = bases.get(index + 1).map_or(u64::MAX, |next| next.ended_at);

        let past = Past::open(log, base, storages, monitor)?;
        summary.comparison = Some(past.compare(&all_keys, used_until.into())?);
    }
    Ok(summary)
}
