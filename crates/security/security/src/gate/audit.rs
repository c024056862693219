//! The audit log: rejections and administrative calls, as lines of the server's log.
//!
//! A client that retries in a loop must not fill the disk, so repeats are counted instead.

use std::collections::BTreeMap;
use std::time::Duration;

use access::Denial;
use logger::RedactedKey;
use parking_lot::Mutex;
use runtime::{Clock, Instant};

use super::caller::Identity;

const WINDOW: Duration = Duration::from_secs(60);
/// The lines for one caller, call and verdict in a window.
const REPEATS_MAX: u64 = 10;
/// HTTP paths are arbitrary. The calls beyond this many different ones are counted together.
const CALLS_MAX: usize = 4096;
const OTHER_CALLS: &str = "other calls";

pub(super) enum Event<'a> {
    Rejected(&'a Denial),
    /// In the mode `audit`.
    WouldReject(&'a Denial),
    Administrative,
}

impl Event<'_> {
    fn verdict(&self) -> &'static str {
        match self {
            Event::Rejected(_) => "rejected",
            Event::WouldReject(_) => "would be rejected",
            Event::Administrative => "administrative",
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Repeat {
    caller: String,
    call: String,
    verdict: &'static str,
}

struct Window {
    began: Instant,
    counts: BTreeMap<Repeat, u64>,
}

pub(super) struct AuditLog {
    clock: Clock,
    window: Mutex<Window>,
}

impl AuditLog {
    pub(super) fn new(clock: Clock) -> AuditLog {
        let window = Window {
            began: clock.now(),
            counts: BTreeMap::new(),
        };

        AuditLog {
            clock,
            window: Mutex::new(window),
        }
    }

    pub(super) fn record(&self, event: Event<'_>, identity: &Identity, call: &str) {
        let caller = identity.name();
        let address = identity.address.as_str();
        if self.count(caller, call, event.verdict()) > REPEATS_MAX {
            return;
        }

        let (Event::Rejected(denial) | Event::WouldReject(denial)) = event else {
            tracing::info!(caller, address, call, "audit: administrative call");
            return;
        };

        let reason = denial.to_string();
        let key = denial.key().map(RedactedKey).map(tracing::field::display);
        match event {
            Event::Rejected(_) => {
                tracing::warn!(caller, address, call, reason, key, "audit: call rejected");
            }
            _ => {
                tracing::warn!(
                    caller,
                    address,
                    call,
                    reason,
                    key,
                    "audit: call would be rejected"
                );
            }
        }
    }

    /// Returns how many such events the window has now.
    fn count(&self, caller: &str, call: &str, verdict: &'static str) -> u64 {
        let now = self.clock.now();
        let mut window = self.window.lock();

        if now >= window.began + WINDOW {
            window.began = now;
            log_omitted(std::mem::take(&mut window.counts));
        }

        let mut repeat = Repeat {
            caller: caller.to_owned(),
            call: call.to_owned(),
            verdict,
        };
        if window.counts.len() >= CALLS_MAX && !window.counts.contains_key(&repeat) {
            repeat.call = OTHER_CALLS.to_owned();
        }

        let count = window.counts.entry(repeat).or_default();
        *count += 1;
        *count
    }
}

fn log_omitted(counts: BTreeMap<Repeat, u64>) {
    for (repeat, count) in counts {
        if count > REPEATS_MAX {
            tracing::info!(
                caller = repeat.caller,
                call = repeat.call,
                verdict = repeat.verdict,
                count = count - REPEATS_MAX,
                "audit: repeated calls were not logged"
            );
        }
    }
}
