//! Placement rules: how many replicas of which role a region has on which stores.
//!
//! The cluster view has no keys, so the caller finds the rules of each region's range.

use std::collections::BTreeSet;
use std::fmt::{Display, Formatter, Result as FmtResult};

use crate::cluster::{Settings, Store, is_exclusive};

/// The role that a rule asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RuleRole {
    /// A voter, which may be the leader.
    #[default]
    Voter,
    /// The leader.
    Leader,
    /// A voter that is not the leader.
    Follower,
    /// A learner.
    Learner,
}

/// How a constraint compares a store label with its values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LabelOp {
    /// The label has one of the values.
    In,
    /// The label is absent, or has none of the values.
    NotIn,
    /// The label is present.
    Exists,
    /// The label is absent.
    NotExists,
}

/// A condition on one store label. Keys are compared without case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LabelConstraint {
    /// The label key.
    pub key: String,
    /// The comparison.
    pub op: LabelOp,
    /// The values of [`LabelOp::In`] and [`LabelOp::NotIn`].
    pub values: Vec<String>,
}

/// A number of replicas with one role, on stores that meet all constraints.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rule {
    /// The name in messages.
    pub name: String,
    /// The role of the replicas.
    pub role: RuleRole,
    /// The number of replicas.
    pub count: usize,
    /// The conditions on their stores.
    pub constraints: Vec<LabelConstraint>,
    /// The label keys by which the replicas are spread, from the widest to the narrowest.
    pub location_labels: Vec<String>,
    /// The location label whose value no two of the replicas may share, or empty for none.
    pub isolation_level: String,
}

/// What the placement rules and the region labels of its range require of a region.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Policy {
    /// The rules, by priority. Without any, the replication settings apply.
    pub rules: Vec<Rule>,
    /// The label `schedule=deny`: the region is repaired, but neither balanced nor merged.
    pub denies_scheduling: bool,
    /// Other rules apply to a later part of the range. Until the region is split, only its lost
    /// replicas are replaced.
    pub spans_rules: bool,
}

impl Policy {
    /// Returns the stores that a `leader` rule accepts, and the others that a `voter` rule accepts.
    /// Returns nothing if the rules let any voter lead.
    pub fn leader_order<'a>(&self, stores: impl Iterator<Item = &'a Store>) -> Vec<BTreeSet<u64>> {
        let restricts = |it: &Rule| matches!(it.role, RuleRole::Leader | RuleRole::Follower);
        if !self.rules.iter().any(restricts) {
            return Vec::new();
        }
        let mut order = vec![BTreeSet::new(); 2];
        for store in stores {
            let accepts = |role| {
                self.rules
                    .iter()
                    .any(|it| it.role == role && it.accepts(store))
            };
            if let Some(at) = [RuleRole::Leader, RuleRole::Voter]
                .into_iter()
                .position(accepts)
            {
                order[at].insert(store.id);
            }
        }
        order
    }
}

impl LabelConstraint {
    fn holds(&self, store: &Store) -> bool {
        let mut labels = store.labels.iter();
        let label = labels.find(|(key, it)| key.eq_ignore_ascii_case(&self.key) && !it.is_empty());
        let is_listed = label.is_some_and(|(_, value)| self.values.contains(value));
        match self.op {
            LabelOp::In => is_listed,
            LabelOp::NotIn => !is_listed,
            LabelOp::Exists => label.is_some(),
            LabelOp::NotExists => label.is_none(),
        }
    }
}

impl Rule {
    /// Returns the rule `pd/default`, which states the replication settings.
    pub fn from_settings(settings: &Settings) -> Rule {
        Rule {
            name: "pd/default".to_owned(),
            count: settings.max_replicas,
            location_labels: settings.location_labels.clone(),
            isolation_level: settings.isolation_level.clone(),
            ..Rule::default()
        }
    }

    /// Returns whether a store meets the constraints. They must name each label that
    /// [reserves](Store::is_reserved) it.
    pub fn accepts(&self, store: &Store) -> bool {
        let constraints = || self.constraints.iter();
        let mut exclusive = store.labels.keys().filter(|key| is_exclusive(key));
        exclusive.all(|key| constraints().any(|it| it.key.eq_ignore_ascii_case(key)))
            && constraints().all(|it| it.holds(store))
    }

    /// Returns whether its replicas are voters.
    pub fn votes(&self) -> bool {
        self.role != RuleRole::Learner
    }
}

impl Display for LabelConstraint {
    fn fmt(&self, f: &mut Formatter<'_>) -> FmtResult {
        let (key, values) = (&self.key, self.values.join(", "));
        match self.op {
            LabelOp::In => write!(f, "{key} in [{values}]"),
            LabelOp::NotIn => write!(f, "{key} not in [{values}]"),
            LabelOp::Exists => write!(f, "a label {key}"),
            LabelOp::NotExists => write!(f, "no label {key}"),
        }
    }
}

impl Display for Rule {
    fn fmt(&self, f: &mut Formatter<'_>) -> FmtResult {
        let role = format!("{:?}", self.role).to_lowercase();
        let plural = if self.count == 1 { "" } else { "s" };
        write!(f, "{} ({} {role}{plural}", self.name, self.count)?;
        for (place, constraint) in self.constraints.iter().enumerate() {
            let word = if place == 0 { "with" } else { "and" };
            write!(f, " {word} {constraint}")?;
        }
        if !self.isolation_level.is_empty() {
            write!(f, ", one per {}", self.isolation_level)?;
        }
        write!(f, ")")
    }
}
