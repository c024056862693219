//! Compares what a client reads in a cluster with what a restore or an import should have left.

use std::collections::BTreeSet;
use std::fmt;

use cluster_control::{Contents, DigestRequest};
use parking_lot::Mutex;
use txn_types::{KeyRange, TimeStamp};

use crate::keys::Keys;
use crate::scan::{Part, Scan};
use crate::session::Session;
use crate::workers::{Phase, Renew};
use crate::{Error, KeyKind, Result, Totals};

/// A part of the data that could not be compared. The job has loaded it, and nothing contradicts
/// that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Caveat {
    /// Some raw pairs may have expired since the backup.
    Expired,
    /// Raw keys under API V1 have no timestamps, so those that were loaded cannot be told from
    /// others in their range.
    OtherRawKeys,
    /// Under API V1, some raw keys cannot be told from the values of transactions.
    Lookalikes,
    /// An earlier version has written the backup or runs on a store, and its checksum does not
    /// apply.
    OnlyCounted,
    /// An earlier version has written an incremental backup, which records only its changes.
    OnlyChanges,
}

impl fmt::Display for Caveat {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Caveat::Expired => "the pairs that may have expired by now were not compared",
            Caveat::OtherRawKeys => "the checksum was not compared where there are other raw keys",
            Caveat::Lookalikes => "raw keys with the form of transactional ones were not compared",
            Caveat::OnlyCounted => {
                "only the number of pairs was compared, because the backup or a store is of an earlier version"
            }
            Caveat::OnlyChanges => {
                "each backup's files were compared, but an incremental backup of an earlier version lacks ingests and range deletions"
            }
        })
    }
}

/// The outcome of the comparison that ends a restore or an import. Its text says it in a sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Check {
    /// It is empty if a client reads exactly the expected pairs.
    pub caveats: BTreeSet<Caveat>,
}

impl Check {
    pub(crate) fn add(&mut self, caveat: Caveat) {
        self.caveats.insert(caveat);
    }
}

impl fmt::Display for Check {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.caveats.is_empty() {
            return formatter.write_str("the checksum matches");
        }

        formatter.write_str("no difference was found")?;
        for caveat in &self.caveats {
            write!(formatter, "; {caveat}")?;
        }
        Ok(())
    }
}

/// The result for one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Equal,
    Unproven(Caveat),
    /// With the difference in words.
    Different(String),
}

/// Whether a range may have keys besides those that were loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherKeys {
    None,
    /// They may exist, but the digests leave them out.
    Ignored,
    /// They may exist, and count in the digests.
    Counted,
}

impl OtherKeys {
    /// Returns the case of a range that was not empty before the load.
    pub(crate) fn beside(keys: Keys) -> OtherKeys {
        match keys.have_versions() {
            true => OtherKeys::Ignored,
            false => OtherKeys::Counted,
        }
    }

    /// Returns the case for BR's checksum, which has all raw pairs whatever their timestamps.
    pub(crate) fn in_totals(self, keys: Keys) -> OtherKeys {
        match (self, keys.kind) {
            (OtherKeys::Ignored, KeyKind::Raw) => OtherKeys::Counted,
            _ => self,
        }
    }
}

/// What the stores have read in one range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    contents: Contents,
    /// What the stores have read that compute no digests.
    undigested: Option<Totals>,
    /// The latest clock of a store.
    now_secs: u64,
}

impl Found {
    fn add(&mut self, part: &Part) {
        match &part.digests {
            Some(digests) => {
                self.contents.add(&digests.at_end);
                self.now_secs = self.now_secs.max(digests.now_secs);
            }
            None => {
                let totals = self.undigested.get_or_insert_default();
                totals.add(Totals::of(&part.files));
            }
        }
    }

    /// Counts the raw pairs that look like values of transactions among the others.
    pub(crate) fn with_lookalikes(mut self) -> Found {
        let lookalikes = std::mem::take(&mut self.contents.lookalikes);
        self.contents.lasting.add(lookalikes);
        self
    }

    /// Compares the digests. `origin_secs` is that of the classes of both.
    pub(crate) fn compare(
        &self,
        expected: &Contents,
        origin_secs: u64,
        others: OtherKeys,
    ) -> Verdict {
        let undigested_pairs = self.undigested.map_or(0, |totals| totals.pairs);
        let pairs = self.contents.total().pairs + undigested_pairs;
        let expected_pairs = expected.total().pairs;

        let different = || {
            Verdict::Different(match pairs == expected_pairs {
                true => format!("its {pairs} pairs have another checksum"),
                false => format!("it has {pairs} pairs, but should have {expected_pairs}"),
            })
        };
        let has_enough = pairs >= expected.lasting.pairs;

        if self.undigested.is_some() {
            let has_too_many = others == OtherKeys::None && pairs > expected_pairs;
            return match has_enough && !has_too_many {
                true => Verdict::Unproven(Caveat::OnlyCounted),
                false => different(),
            };
        }

        let may_have_others = others == OtherKeys::Counted && pairs > expected.lasting.pairs;
        match self.compare_by_class(expected, origin_secs) {
            Some(verdict) => verdict,
            None if may_have_others => Verdict::Unproven(Caveat::OtherRawKeys),
            None => different(),
        }
    }

    /// Returns `None` for a difference that expiry does not explain.
    fn compare_by_class(&self, expected: &Contents, origin_secs: u64) -> Option<Verdict> {
        let found = &self.contents;
        let is_foreign = |class| !expected.expiring.contains_key(class);
        if found.lasting != expected.lasting || found.expiring.keys().any(is_foreign) {
            return None;
        }

        let has_begun_to_expire =
            |class| Contents::first_expiry_secs(class, origin_secs) <= self.now_secs;

        let mut verdict = match found.lookalikes == expected.lookalikes {
            true => Verdict::Equal,
            false => Verdict::Unproven(Caveat::Lookalikes),
        };
        for (class, expected) in &expected.expiring {
            let found = found.expiring.get(class).copied().unwrap_or_default();
            let has_expired_whole = found.pairs == 0 && has_begun_to_expire(class + 1);

            if found == *expected || has_expired_whole {
                continue;
            }
            if !has_begun_to_expire(*class) || found.pairs >= expected.pairs {
                return None;
            }
            verdict = Verdict::Unproven(Caveat::Expired);
        }
        Some(verdict)
    }
}

/// Compares BR's checksums, which is all that earlier versions have.
pub(crate) struct TotalsComparison {
    pub(crate) others: OtherKeys,
    pub(crate) may_have_expired: bool,
    /// The id of the keyspace is part of that checksum.
    pub(crate) has_new_prefix: bool,
}

impl TotalsComparison {
    pub(crate) fn verdict(&self, found: Totals, expected: Totals) -> Verdict {
        let has_same_size = (found.pairs, found.bytes) == (expected.pairs, expected.bytes);

        if found == expected {
            Verdict::Equal
        } else if has_same_size && self.has_new_prefix {
            Verdict::Unproven(Caveat::OnlyCounted)
        } else if found.pairs > expected.pairs && self.others == OtherKeys::Counted {
            Verdict::Unproven(Caveat::OtherRawKeys)
        } else if found.pairs < expected.pairs && self.may_have_expired {
            Verdict::Unproven(Caveat::Expired)
        } else {
            Verdict::Different(format!("it has {found}, but should have {expected}"))
        }
    }
}

/// Returns the error for a range that is different.
pub(crate) fn mismatch(keys: Keys, range: &KeyRange, difference: &str) -> Error {
    let start = range.start.escape_ascii();
    let end = range.end.escape_ascii();

    Error::Mismatch(format!(
        "the range of {} keys from \"{start}\" to \"{end}\" differs: {difference}",
        keys.kind
    ))
}

impl Session<'_> {
    /// Returns what a client reads now in each of `ranges`.
    pub(crate) fn read_digests(
        &self,
        keys: Keys,
        ranges: &[KeyRange],
        digests: DigestRequest,
        renew: &Renew<'_>,
    ) -> Result<Vec<Found>> {
        let request = keys.request(0, self.timestamp()?.into_inner());
        let scan = Scan::without_files(self, keys, request, Some(digests));

        read_each(&scan, ranges, renew, Found::add)
    }

    /// Returns BR's checksum of the versions that were committed at `ts`, or of all raw pairs, in
    /// each of `ranges`.
    pub(crate) fn read_totals(
        &self,
        keys: Keys,
        ranges: &[KeyRange],
        ts: TimeStamp,
        renew: &Renew<'_>,
    ) -> Result<Vec<Totals>> {
        self.read_changes(keys, ranges, ts.prev(), ts, renew)
    }

    /// Like [`read_totals`](Self::read_totals), for the last put or deletion of each key that was
    /// committed after `since`, up to and including `until`.
    pub(crate) fn read_changes(
        &self,
        keys: Keys,
        ranges: &[KeyRange],
        since: TimeStamp,
        until: TimeStamp,
        renew: &Renew<'_>,
    ) -> Result<Vec<Totals>> {
        let request = keys.request(since.into_inner(), until.into_inner());
        let scan = Scan::without_files(self, keys, request, None);

        let add = |totals: &mut Totals, part: &Part| totals.add(Totals::of(&part.files));
        read_each(&scan, ranges, renew, add)
    }

    /// Fails with [`Error::TargetNotEmpty`] if one of `ranges` has a key now. `skips_txn_values`
    /// must be that of the comparison which ends the job.
    pub(crate) fn require_empty(
        &self,
        keys: Keys,
        ranges: &[KeyRange],
        skips_txn_values: bool,
    ) -> Result<()> {
        // The scan for files ends with its first part, and one for digests only with its region.
        let request = keys.request(0, self.timestamp()?.into_inner());
        let only_raw_keys = DigestRequest {
            skips_txn_values: true,
            ..DigestRequest::default()
        };
        let digests = skips_txn_values.then_some(only_raw_keys);

        let take = |_, part: Part| match Totals::of(&part.files).pairs {
            0 => Ok(()),
            _ => Err(Error::TargetNotEmpty),
        };
        let phase = Phase::plain("checking that the range is empty");
        Scan::without_files(self, keys, request, digests).run(phase, ranges, &take)
    }
}

/// Sums up the parts of each range.
fn read_each<T: Clone + Default + Send>(
    scan: &Scan<'_>,
    ranges: &[KeyRange],
    renew: &Renew<'_>,
    add: impl Fn(&mut T, &Part) + Sync,
) -> Result<Vec<T>> {
    let sums = Mutex::new(vec![T::default(); ranges.len()]);
    let phase = Phase::new("checksum", renew);

    scan.run(phase, ranges, &|index, part| {
        add(&mut sums.lock()[index], &part);
        Ok(())
    })?;
    Ok(sums.into_inner())
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const ORIGIN_SECS: u64 = 1000;

    /// Each key with its lifetime from the origin. `c` and `d` share a class, from 64 to 127 s.
    const BACKED_UP: [(&str, Option<u64>); 5] = [
        ("a", None),
        ("b", Some(10)),
        ("c", Some(70)),
        ("d", Some(120)),
        ("e", Some(5000)),
    ];

    fn contents_of(keys: &str) -> Contents {
        let request = DigestRequest {
            origin_secs: ORIGIN_SECS,
            ..DigestRequest::default()
        };

        let mut contents = Contents::default();
        for key in keys.split_whitespace() {
            let known = BACKED_UP.iter().find(|(name, _)| *name == key);
            let lifetime = known.and_then(|(_, lifetime)| *lifetime);
            let expiry = lifetime.map(|lifetime| ORIGIN_SECS + lifetime);
            request.add_to(&mut contents, key.as_bytes(), b"value", expiry);
        }
        contents
    }

    /// A verdict without its text.
    #[derive(Debug, PartialEq)]
    enum Kind {
        Equal,
        Unproven(Caveat),
        Different,
    }

    fn verdict(keys: &str, elapsed_secs: u64, others: OtherKeys) -> Kind {
        let found = Found {
            contents: contents_of(keys),
            undigested: None,
            now_secs: ORIGIN_SECS + elapsed_secs,
        };

        match found.compare(&contents_of("a b c d e"), ORIGIN_SECS, others) {
            Verdict::Equal => Kind::Equal,
            Verdict::Unproven(caveat) => Kind::Unproven(caveat),
            Verdict::Different(_) => Kind::Different,
        }
    }

    #[test_case("a b c d e", 0 => Kind::Equal; "nothing has expired")]
    #[test_case("a c d e", 30 => Kind::Equal; "a whole class has expired")]
    #[test_case("a d e", 100 => Kind::Unproven(Caveat::Expired); "a class has begun to expire")]
    #[test_case("a d e", 30 => Kind::Different; "a pair is missing before its class expires")]
    #[test_case("d e", 100 => Kind::Different; "a pair without a TTL is missing")]
    #[test_case("a d", 100 => Kind::Different; "a pair with a long TTL is missing")]
    #[test_case("a b c d e other", 0 => Kind::Different; "there is another key")]
    fn only_expiry_excuses_a_difference(keys: &str, elapsed_secs: u64) -> Kind {
        verdict(keys, elapsed_secs, OtherKeys::None)
    }

    #[test]
    fn other_raw_keys_do_not_excuse_an_empty_range() {
        let verdict = |keys| verdict(keys, 0, OtherKeys::Counted);

        assert_eq!(
            verdict("a b c d e other"),
            Kind::Unproven(Caveat::OtherRawKeys)
        );
        assert_eq!(verdict(""), Kind::Different);
    }
}
