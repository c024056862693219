//! Placement rules and their groups in the JSON of the API, and the checks of a single rule.

use pd_core::state::PdState;
use placement::{LabelConstraint, LabelOp, Rule, RuleRole, Settings, Store};
use serde::{Deserialize, Serialize};

use crate::state::format::or_empty;

pub(super) const DEFAULT_GROUP: &str = "pd";
pub(super) const DEFAULT_RULE: &str = "default";
/// No Raft group works well with more replicas.
const COUNT_MAX: i64 = 64;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A placement rule, as clients send it and as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleSpec {
    /// The group that the rule belongs to.
    pub group_id: String,
    /// The name of the rule within its group.
    pub id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) index: i64,
    /// Whether it disables the earlier rules of its group.
    #[serde(rename = "override", skip_serializing_if = "is_default")]
    pub(super) overrides: bool,
    /// In hexadecimal, encoded like a region boundary. An empty end is unbounded.
    start_key: String,
    end_key: String,
    role: String,
    is_witness: bool,
    pub(super) count: i64,
    #[serde(deserialize_with = "or_empty", skip_serializing_if = "Vec::is_empty")]
    label_constraints: Vec<Constraint>,
    #[serde(deserialize_with = "or_empty", skip_serializing_if = "Vec::is_empty")]
    pub(super) location_labels: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) isolation_level: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Constraint {
    key: String,
    op: String,
    #[serde(deserialize_with = "or_empty", skip_serializing_if = "Vec::is_empty")]
    values: Vec<String>,
}

/// A group with all its rules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bundle {
    /// The name of the group.
    pub group_id: String,
    /// Groups apply in the order of this index.
    pub group_index: i64,
    /// Whether it disables the earlier groups, wherever it has a rule.
    pub group_override: bool,
    /// The rules of the group.
    #[serde(deserialize_with = "or_empty")]
    pub rules: Vec<RuleSpec>,
}

impl Bundle {
    /// Returns a group without rules or settings.
    pub fn empty(group_id: &str) -> Bundle {
        Bundle {
            group_id: group_id.to_owned(),
            ..Bundle::default()
        }
    }
}

/// Returns whether a key is memcomparable-encoded, as transactional clients expect of a region
/// boundary.
pub(super) fn is_encoded(mut key: &[u8]) -> bool {
    key.is_empty() || (codec::bytes::decode_bytes(&mut key).is_ok() && key.is_empty())
}

impl RuleSpec {
    /// Returns the rule that states the replication settings.
    pub(super) fn from_settings(settings: &Settings) -> RuleSpec {
        RuleSpec {
            group_id: DEFAULT_GROUP.to_owned(),
            id: DEFAULT_RULE.to_owned(),
            role: "voter".to_owned(),
            count: i64::try_from(settings.max_replicas).unwrap_or(i64::MAX),
            location_labels: settings.location_labels.clone(),
            isolation_level: settings.isolation_level.clone(),
            ..RuleSpec::default()
        }
    }

    /// Returns whether this is the default rule, and says no more than the settings can.
    pub(super) fn is_plain_default(&self) -> bool {
        // This spares all other rules the allocations of the comparison.
        if self.id != DEFAULT_RULE {
            return false;
        }

        *self
            == RuleSpec {
                count: self.count,
                location_labels: self.location_labels.clone(),
                isolation_level: self.isolation_level.clone(),
                ..RuleSpec::from_settings(&Settings::default())
            }
    }

    /// Returns `group_id/id`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.group_id, self.id)
    }

    /// Returns the key range of a rule that has been validated, as start and end.
    pub fn range(&self) -> [Vec<u8>; 2] {
        [&self.start_key, &self.end_key].map(|key| hex::decode(key).unwrap_or_default())
    }

    pub(super) fn role(&self) -> Result<RuleRole, String> {
        match self.role.as_str() {
            "voter" => Ok(RuleRole::Voter),
            "leader" => Ok(RuleRole::Leader),
            "follower" => Ok(RuleRole::Follower),
            "learner" => Ok(RuleRole::Learner),
            other => Err(format!(
                "invalid role {other:?}: use voter, leader, follower or learner"
            )),
        }
    }

    pub(super) fn to_rule(&self) -> Result<Rule, String> {
        let mut rule = Rule::default();
        rule.name = self.name();
        rule.role = self.role()?;

        rule.count = usize::try_from(self.count).unwrap_or_default();
        let constraints = self.label_constraints.iter().map(Constraint::parse);
        rule.constraints = constraints.collect::<Result<_, _>>()?;
        rule.location_labels.clone_from(&self.location_labels);
        rule.isolation_level.clone_from(&self.isolation_level);
        Ok(rule)
    }

    /// Checks a new rule by itself, and against the stores that are not tombstones.
    pub(super) fn check(
        &self,
        state: &PdState,
        stores: &[Store],
        allows_raw_keys: bool,
    ) -> Result<(), String> {
        if self.group_id.is_empty() || self.id.is_empty() {
            return Err("group_id and id must not be empty".to_owned());
        }

        for text in [&self.start_key, &self.end_key] {
            let key = hex::decode(text).map_err(|error| format!("key {text:?}: {error}"))?;

            // Regions are split at the boundaries of a rule.
            let accepted = state.check_split_keys([&key]);
            accepted.map_err(|error| error.to_string())?;

            if !allows_raw_keys && !is_encoded(&key) {
                return Err(format!(
                    "key {text:?} is not memcomparable-encoded: `tikv-ctl key` prints the encoded form; for raw keys of API V1, set key-type to raw"
                ));
            }
        }

        let rule = self.to_rule()?;
        let [start, end] = self.range();
        if !end.is_empty() && end <= start {
            return Err("end_key must be greater than start_key".into());
        }

        if !(1..=COUNT_MAX).contains(&self.count) {
            return Err(format!(
                "invalid count {}: use 1 to {COUNT_MAX}",
                self.count
            ));
        }
        if rule.role == RuleRole::Leader && rule.count > 1 {
            return Err("a region has one leader, so the count must be 1".into());
        }
        if self.is_witness {
            return Err("witnesses are not supported".into());
        }

        let labels = &self.location_labels;
        if !self.isolation_level.is_empty() && !labels.contains(&self.isolation_level) {
            return Err("isolation_level must be one of location_labels or empty".into());
        }
        if labels
            .iter()
            .any(|label| label.is_empty() || label.contains(','))
        {
            return Err("a location label must be one label key".into());
        }

        if !stores.iter().any(|store| rule.accepts(store)) {
            return Err("it can not match any store: check its label_constraints".into());
        }
        Ok(())
    }
}

impl Constraint {
    fn parse(&self) -> Result<LabelConstraint, String> {
        let op = match self.op.as_str() {
            "in" => LabelOp::In,
            "notIn" => LabelOp::NotIn,
            "exists" => LabelOp::Exists,
            "notExists" => LabelOp::NotExists,
            other => {
                return Err(format!(
                    "invalid op {other:?}: use in, notIn, exists or notExists"
                ));
            }
        };
        if self.key.is_empty() {
            return Err("a label constraint needs a key".to_owned());
        }
        Ok(LabelConstraint {
            key: self.key.clone(),
            op,
            values: self.values.clone(),
        })
    }
}
