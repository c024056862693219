//! Remembers where the regions of each scatter group were placed, while more of them may follow.

use std::collections::BTreeMap;
use std::time::Duration;

use placement::Spread;

/// A client that scatters a table region by region does not pause this long.
const KEPT: Duration = Duration::from_secs(180);
/// Clients choose the names. Beyond this many, all groups are forgotten, which costs some evenness.
const GROUPS_MAX: usize = 1024;

/// By name.
#[derive(Default)]
pub(super) struct Groups(BTreeMap<String, Group>);

#[derive(Default)]
struct Group {
    used: Duration,
    spread: Spread,
}

impl Groups {
    /// The group of this name, which may be a new one.
    pub(super) fn find(&mut self, name: &str, now: Duration) -> &mut Spread {
        self.0
            .retain(|_, group| now.saturating_sub(group.used) < KEPT);
        if self.0.len() >= GROUPS_MAX {
            self.0.clear();
        }

        let group = self.0.entry(name.to_owned()).or_default();
        group.used = now;
        &mut group.spread
    }
}
