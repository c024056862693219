//! Paused checkers. Importers pause checkers while they place regions themselves, and resume them
//! afterwards.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use placement::Reason;
use runtime::Instant;

/// Maps upstream PD's checkers to scheduling reasons.
const CHECKERS: [(&str, &[Reason]); 6] = [
    ("joint-state", &[Reason::LeaveJointState]),
    ("learner", &[Reason::RemoveOrphan]),
    ("merge", &[Reason::Merge]),
    ("replica", REPLICAS),
    ("rule", REPLICAS),
    ("split", &[Reason::SplitAtRules]),
];

const REPLICAS: &[Reason] = &[
    Reason::ReplaceDown,
    Reason::ReplaceOffline,
    Reason::MakeUp,
    Reason::RemoveExtra,
    Reason::Relocate,
    Reason::ReplaceRulePeer,
    Reason::FixRole,
    Reason::FixLeader,
];

/// Until when each checker is paused.
#[derive(Default)]
pub struct Pauses(Mutex<BTreeMap<&'static str, Instant>>);

impl Pauses {
    /// Whether a checker is paused; none when there is no such checker.
    pub fn is_paused(&self, checker: &str, now: Instant) -> Option<bool> {
        let name = known(checker)?;
        Some(self.0.lock().get(name).is_some_and(|until| *until > now))
    }

    /// Pauses or resumes a checker. Returns false if there is no such checker.
    pub fn pause(&self, checker: &str, until: Instant) -> bool {
        let name = known(checker);
        if let Some(name) = name {
            self.0.lock().insert(name, until);
        }
        name.is_some()
    }

    /// Returns the reasons for which no operator may be planned.
    pub(super) fn reasons(&self, now: Instant) -> BTreeSet<Reason> {
        let paused = CHECKERS
            .iter()
            .filter(|(name, _)| self.is_paused(name, now) == Some(true));
        paused
            .flat_map(|(_, reasons)| reasons.iter().copied())
            .collect()
    }
}

fn known(checker: &str) -> Option<&'static str> {
    let mut names = CHECKERS.iter().map(|(name, _)| *name);
    names.find(|name| *name == checker)
}
