//! What the other members have last said about themselves, and the cluster's clock. No IO.
//!
//! The time of the cluster is the median of the members' clocks. Each other clock is extrapolated
//! from its last `Hello` by the local monotonic clock, so a jump of any one wall clock, including
//! the local one, has no effect even for a moment. Of two clocks the slower one counts, because
//! timestamps can never return from the future.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_control::encryption::Protection;
use runtime::Instant;

use crate::hello::Hello;

/// What a member has said holds for this long.
const FRESH: Duration = Duration::from_secs(3);
/// A URL that another member has named is tried for this long, and a visit of another cluster is
/// reported for as long.
const REMEMBERED: Duration = Duration::from_secs(10);
/// The local clock is used as it is while it differs from the median by less.
const TOLERANCE_MS: u64 = 2_000;
/// Any client can send a `Hello`, so the number of entries is bounded.
const ENTRIES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Contacts {
    /// By member id.
    last: BTreeMap<u64, (Instant, Hello)>,
    /// The URLs at which other members know a member.
    hints: BTreeMap<String, Instant>,
    /// The older cluster that has last looked for one of its members here.
    displaced: Option<(Instant, u64)>,
}

impl Contacts {
    /// Records the `Hello` of another member of this cluster.
    pub(crate) fn record(&mut self, hello: &Hello, now: Instant) {
        self.record_urls(hello, now);
        if self.last.len() < ENTRIES_MAX || self.last.contains_key(&hello.member_id) {
            self.last.insert(hello.member_id, (now, hello.clone()));
        }
    }

    /// Records only the URLs that a server of this cluster names.
    pub(crate) fn record_urls(&mut self, hello: &Hello, now: Instant) {
        self.hints.retain(|_, at| now < *at + REMEMBERED);
        let free = ENTRIES_MAX.saturating_sub(self.hints.len());
        let urls = hello
            .client_urls
            .iter()
            .chain(&hello.member_urls)
            .take(free);
        self.hints.extend(urls.map(|url| (url.clone(), now)));
    }

    /// Forgets the members for which `is_member` does not hold.
    pub(crate) fn retain(&mut self, is_member: impl Fn(u64) -> bool) {
        self.last.retain(|id, _| is_member(*id));
    }

    pub(crate) fn fresh(&self, member_id: u64, now: Instant) -> Option<&Hello> {
        let (at, hello) = self.last.get(&member_id)?;
        (now < *at + FRESH).then_some(hello)
    }

    /// Returns what each member has last reported, however long ago: a member that has encrypted
    /// its files does not start without a cipher, unless its operator chooses that.
    pub(crate) fn protections(&self) -> BTreeMap<u64, Option<Protection>> {
        self.last
            .iter()
            .map(|(member_id, (_, hello))| (*member_id, hello.protection))
            .collect()
    }

    pub(crate) fn hints(&self, now: Instant) -> Vec<String> {
        let hints = self.hints.iter().filter(|(_, at)| now < **at + REMEMBERED);
        hints.map(|(url, _)| url.clone()).collect()
    }

    /// Returns the highest term in which a member says that it leads, and that member.
    pub(crate) fn leader(&self, now: Instant) -> Option<(u64, u64)> {
        let claim = |id: &u64| Some((self.fresh(*id, now)?.leads_in?, *id));
        self.last.keys().filter_map(claim).max()
    }

    /// Records a visit of an older cluster. Returns whether it is the first one lately.
    pub(crate) fn record_displaced(&mut self, cluster_id: u64, now: Instant) -> bool {
        let is_new = self.displaced(now).is_none();
        self.displaced = Some((now, cluster_id));
        is_new
    }

    pub(crate) fn displaced(&self, now: Instant) -> Option<u64> {
        let recent = self.displaced.filter(|(at, _)| now < *at + REMEMBERED);
        recent.map(|(_, cluster_id)| cluster_id)
    }

    /// Returns the time of the cluster, given that of the local clock.
    pub(crate) fn cluster_ms(&self, own_ms: u64, now: Instant) -> u64 {
        let others = self.last.values().map(|(at, hello)| {
            let elapsed = now.saturating_duration_since(*at).as_millis();
            hello
                .unix_ms
                .saturating_add(u64::try_from(elapsed).unwrap_or(0))
        });
        let mut clocks: Vec<u64> = others.chain([own_ms]).collect();
        clocks.sort_unstable();
        let median = clocks[(clocks.len() - 1) / 2];
        if median.abs_diff(own_ms) < TOLERANCE_MS {
            own_ms
        } else {
            median
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;
    use test_case::test_case;

    use super::*;

    #[test_case(900, &[] => 900; "alone")]
    #[test_case(900, &[100, 101] => 106; "the local clock is ahead")]
    #[test_case(10, &[100, 101] => 105; "the local clock is behind")]
    #[test_case(106, &[100, 900] => 106; "another clock is ahead")]
    #[test_case(900, &[100] => 105; "the slower of two")]
    fn cluster_seconds_5_s_after_the_contact(own: u64, others: &[u64]) -> u64 {
        let (mut contacts, start) = (Contacts::default(), Stepper::new(1).clock().now());
        for (member_id, seconds) in (1..).zip(others) {
            let unix_ms = seconds * 1000;
            contacts.record(
                &Hello {
                    member_id,
                    unix_ms,
                    ..Hello::default()
                },
                start,
            );
        }
        contacts.cluster_ms(own * 1000, start + Duration::from_secs(5)) / 1000
    }
}
