//! Reports each change feed and the log backup with its lag, and what holds it back. No IO.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_control::feeds::{FeedKind, FeedStatus};
use cluster_control::store_warnings::StoreWarnings;

use super::Findings;
use crate::Condition;
use crate::survey::{LogBackup, Survey};

/// A feed that is further behind is a problem. Its report may be one heartbeat old.
const FEED_LAG_MAX: Duration = Duration::from_secs(60);
/// The same for a log backup. TiDB's advancer and a flush interval like TiKV's take minutes.
const LOG_LAG_MAX: Duration = Duration::from_secs(10 * 60);
/// A report lists at most this many feeds, the slowest ones.
const LISTED_MAX: usize = 10;

const LOGICAL_BITS: u32 = 18;

/// A consumer on the store where it is slowest.
struct Slowest {
    feed: FeedStatus,
    /// How far it was behind when that store reported it.
    lag: Duration,
}

impl Slowest {
    fn cause(&self) -> String {
        let FeedStatus {
            slowest_region,
            lock,
            ..
        } = &self.feed;

        match lock {
            Some(lock) => format!(
                "held back by the transaction {} with a lock on the key {} (hex) in region {slowest_region}",
                lock.start_ts, lock.key
            ),
            None if self.feed.starting_regions > 0 => {
                format!("still scanning {} regions", self.feed.starting_regions)
            }
            None => format!("slowest in region {slowest_region}"),
        }
    }
}

pub(super) fn check(survey: &Survey, found: &mut Findings) {
    let mut consumers = BTreeMap::<(FeedKind, String), Slowest>::new();

    for store in survey.stores.values().filter(|store| store.is_live()) {
        let warnings = StoreWarnings::of(&store.stats);

        let text = format!("GC is switched off on {}", store.name());
        if found.problem(Condition::GC_PAUSED, u64::from(warnings.is_gc_paused), text) {
            found.advise("once no `br restore point` runs, set gc.ratio-threshold back to 1.1");
        }

        for feed in warnings.feeds {
            let lag = Duration::from_millis(feed.lag_ms);
            let name = (feed.kind, feed.name.clone());

            if consumers.get(&name).is_none_or(|known| known.lag < lag) {
                consumers.insert(name, Slowest { feed, lag });
            }
        }
    }

    let (feeds, logs): (Vec<Slowest>, Vec<Slowest>) = consumers
        .into_values()
        .partition(|consumer| consumer.feed.kind == FeedKind::ChangeFeed);
    check_feeds(feeds, found);

    if let Some(log) = &survey.leftovers.log_backup {
        check_log(survey, log, logs.first(), found);
    }
}

fn check_feeds(mut feeds: Vec<Slowest>, found: &mut Findings) {
    feeds.sort_by_key(|feed| std::cmp::Reverse(feed.lag));

    for slowest in feeds.iter().take(LISTED_MAX) {
        let text = format!(
            "the change feed {} is {:.1} s behind, {}",
            slowest.feed.name,
            slowest.lag.as_secs_f64(),
            slowest.cause()
        );

        if slowest.lag <= FEED_LAG_MAX {
            found.note(text);
        } else if found.problem(Condition::FEED_LAGGING, 1, text) {
            found.advise("check the consumer of that feed; `tikv-ctl explain-key` explains a lock");
        }
    }

    if feeds.len() > LISTED_MAX {
        found.note(format!(
            "{} faster change feeds are not listed",
            feeds.len() - LISTED_MAX
        ));
    }
}

fn check_log(survey: &Survey, log: &LogBackup, slowest: Option<&Slowest>, found: &mut Findings) {
    let checkpoint_ms = log.checkpoint >> LOGICAL_BITS;
    let lag = Duration::from_millis(survey.unix_ms.saturating_sub(checkpoint_ms));
    let name = &log.name;

    let text = format!(
        "the log backup {name} cannot restore the present: it has no base backup since its start, \
         or since a range deletion or an ingest"
    );
    if found.problem(
        Condition::LOG_BACKUP_NEEDS_BASE,
        u64::from(log.needs_base),
        text,
    ) {
        found.advise("unless it is still running, repeat `tikv-ctl log start DEST` for a new base");
    }

    if let Some(problem) = &log.problem {
        let text = format!("the log backup {name} has a problem: {problem}");

        found.problem(Condition::LOG_BACKUP_DAMAGED, 1, text);
        found.advise(
            "`tikv-ctl log start DEST` takes a new base, and `log truncate` drops old times",
        );
    }

    if log.is_paused {
        let reasons = log.errors.iter().map(|error| format!("; {error}"));
        let text = format!(
            "the log backup {name} is paused, {} s behind{}",
            lag.as_secs(),
            String::from_iter(reasons)
        );

        found.problem(Condition::LOG_BACKUP_PAUSED, 1, text);
        return found.advise("run `tikv-ctl log resume` within a day of the pause, or `log stop`");
    }

    let cause = slowest.map(|slowest| format!(", {}", slowest.cause()));
    let text = format!(
        "the log backup {name} is {} s behind{}",
        lag.as_secs(),
        cause.unwrap_or_default()
    );

    if lag <= LOG_LAG_MAX {
        found.note(text);
    } else if found.problem(Condition::LOG_BACKUP_LAGGING, 1, text) {
        found.advise("check that every store can write to the storage of the log backup");
    }
}
