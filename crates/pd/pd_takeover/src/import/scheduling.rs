//! Imports settings, schedulers, placement rules and region labels. They pass the same checks as
//! over the HTTP API.

use std::collections::{BTreeMap, BTreeSet};

use pd_scheduler::evictions::Evictions;
use pd_scheduler::placement_settings::has_effect;
use pd_scheduler::rules::{Bundle, RuleSet, RuleSpec};
use pd_scheduler::schedulers::Schedulers;
use pd_scheduler::settings::Overrides;
use pd_scheduler::store_settings::StoreSettings;
use pd_scheduler::{documents, region_labels, rules, settings};
use serde_json::{Map, Value};

use super::Importer;
use crate::error::{Result, malformed};
use crate::layout::{self, Config, KeyRange, RuleGroup, StoreRanges};

/// The group of the rule that the replication settings state.
const DEFAULT_GROUP: &str = "pd";
/// One etcd transaction has room for this many groups.
const GROUPS_PER_WRITE: usize = 1024;

/// It names TiDB Dashboard, which is part of TiKV's PD.
const DASHBOARD_ADDRESS: &str = "pd-server.dashboard-address";

/// The schedulers that some release of TiKV's PD starts by itself, and that no placement needs.
const DISPENSABLE_SCHEDULERS: [&str; 5] = [
    "balance-witness",
    "evict-slow-trend",
    "evict-stopping-store",
    "split-bucket",
    "transfer-witness-leader",
];

/// It applies the label properties, which this PD always does.
const LABEL_SCHEDULER: &str = "label";

impl Importer<'_> {
    pub(super) fn import_scheduling(&mut self) -> Result<()> {
        let config: Config = self.dump.required(layout::CONFIG)?.json()?;

        self.import_settings(&config)?;
        self.import_store_settings(&config)?;
        self.import_schedulers(&config)?;
        self.import_rules()?;
        self.import_region_labels()
    }

    fn import_settings(&mut self, config: &Config) -> Result<()> {
        let replication_mode = config.others.get("replication-mode");
        let mode = replication_mode.and_then(|section| section["replication-mode"].as_str());
        if let Some(mode) = mode.filter(|mode| !["", "majority"].contains(mode)) {
            self.findings.block(format!(
                "the replication mode is {mode}: run pd-ctl config set replication-mode majority"
            ));
        }

        let defaults = settings::effective(&Overrides::new());
        let mut overrides = Overrides::new();
        let mut without_effect = Vec::new();

        for (name, value) in config.settings() {
            let checked = settings::check(Map::from_iter([(name.clone(), value.clone())]), None);

            match checked {
                // TiKV's PD chooses this itself.
                _ if name == DASHBOARD_ADDRESS => {}
                Ok(setting) if has_effect(&name) => overrides.extend(setting),
                Err(error) if has_effect(&name) => {
                    self.findings.block(format!("{error}: change it"))
                }
                // The others have no effect here, which matters only if they are not defaults.
                Ok(setting) if settings::effective(&setting) == defaults => {}
                unused => {
                    overrides.extend(unused.unwrap_or_default());
                    without_effect.push(format!("{name} = {value}"));
                }
            }
        }

        if !without_effect.is_empty() {
            let list = without_effect.join(", ");
            self.findings
                .add_not_carried(format!("the effect of {list}"));
        }

        let changes = settings::plan(self.state.etcd(), self.dump.cluster_id, overrides)?;
        self.apply(changes)
    }

    fn import_store_settings(&mut self, config: &Config) -> Result<()> {
        let mut imported = StoreSettings::default();

        for (store_id, limit) in config.schedule.store_limit.iter().flatten() {
            *imported.limit_mut(parse_store_id(store_id)?) = limit.clone();
        }

        for value in self.dump.own_below(layout::WEIGHTS) {
            let name = &value.name[layout::WEIGHTS.len()..];
            let (store_id, kind) = name.split_once('/').unwrap_or((name, ""));
            let store_id = parse_store_id(store_id)?;

            let mut weight = imported.weight(store_id);
            match kind {
                "leader" => weight.leader = value.json()?,
                "region" => weight.region = value.json()?,
                _ => return Err(malformed(&value.name, "there is no such weight")),
            }
            imported.set_weight(store_id, weight);
        }

        let changes = StoreSettings::plan_edit(&self.state, self.dump.cluster_id, |stored| {
            *stored = imported;
            Ok(())
        })?;
        self.apply(changes)
    }

    fn import_schedulers(&mut self, config: &Config) -> Result<()> {
        let mut schedulers = Schedulers::default();
        let mut evictions = Evictions::default();
        schedulers.remove_all();

        let entries = config.schedule.schedulers.iter();
        let running = entries.filter(|entry| !entry.disable);

        for kind in BTreeSet::from_iter(running.map(|entry| entry.kind.as_str())) {
            let mut plain_schedulers = layout::PLAIN_SCHEDULERS.iter();

            if let Some(plain) = plain_schedulers.find(|plain| plain.kind == kind) {
                schedulers.add(plain.name)?;
            } else if kind == layout::EVICT_LEADER.kind {
                for store_id in self.stores_of(layout::EVICT_LEADER.name)? {
                    evictions.begin(store_id, None);
                }
            } else if kind == layout::GRANT_LEADER.kind {
                for store_id in self.stores_of(layout::GRANT_LEADER.name)? {
                    schedulers.grant(store_id);
                }
            } else if DISPENSABLE_SCHEDULERS.contains(&kind) {
                self.findings
                    .add_not_carried(format!("the {kind}-scheduler"));
            } else if kind != LABEL_SCHEDULER {
                self.findings.block(format!(
                    "this PD has no {kind} scheduler: remove it with pd-ctl scheduler remove"
                ));
            }
        }
        self.findings.add_not_carried(
            "the pauses and the tuning of schedulers (pd-ctl scheduler pause and config)",
        );

        let properties = config.label_property.as_ref();
        let rejected = properties.and_then(|properties| properties.get(layout::REJECT_LEADER));
        for label in rejected.into_iter().flatten() {
            let label = (label.key.clone(), label.value.clone());
            schedulers.reject_leader.insert(label);
        }

        let cluster_id = self.dump.cluster_id;
        self.apply(Schedulers::plan_edit(&self.state, cluster_id, |stored| {
            *stored = schedulers;
            Ok(())
        })?)?;

        // No eviction has an end, so the time does not matter.
        self.apply(Evictions::plan_edit(
            &self.state,
            cluster_id,
            0,
            |stored| {
                *stored = evictions;
                Ok(())
            },
        )?)
    }

    /// Returns the stores to which a scheduler applies.
    fn stores_of(&mut self, scheduler: &str) -> Result<Vec<u64>> {
        let key = format!("{}{scheduler}", layout::SCHEDULER_CONFIGS);
        let Some(value) = self.dump.own(&key) else {
            return Ok(Vec::new());
        };

        let stores: StoreRanges = value.json()?;
        for (store_id, ranges) in &stores.store_id_ranges {
            if !ranges.contains(&KeyRange::default()) {
                self.findings.block(format!(
                    "the {scheduler} of store {store_id} has key ranges, which this PD would \
                     ignore: remove it"
                ));
            }
        }
        Ok(stores.store_id_ranges.into_keys().collect())
    }

    fn import_rules(&mut self) -> Result<()> {
        let mut bundles = self.read_bundles()?;

        // Rules that are turned off may be stale, and the default rule would change the settings.
        if !rules::are_enabled(self.state.etcd(), self.dump.cluster_id)? {
            if bundles.keys().any(|group_id| group_id != DEFAULT_GROUP) {
                self.findings.add_not_carried(
                    "the placement rules, which enable-placement-rules has turned off",
                );
            }
            return Ok(());
        }

        // The default group comes last, so that until then every key has a rule.
        let default_group = bundles.remove(DEFAULT_GROUP);
        let mut bundles = Vec::from_iter(bundles.into_values());
        bundles.push(default_group.unwrap_or_else(|| Bundle::empty(DEFAULT_GROUP)));

        for some_bundles in bundles.chunks(GROUPS_PER_WRITE) {
            let put = |set: &mut RuleSet| set.put_bundles(some_bundles.to_vec());

            match rules::plan_edit(&self.state, self.dump.cluster_id, put) {
                Ok(changes) => self.apply(changes)?,
                Err(error) => self.findings.block(error.to_string()),
            }
        }
        Ok(())
    }

    fn read_bundles(&self) -> Result<BTreeMap<String, Bundle>> {
        let mut bundles = BTreeMap::new();

        for value in self.dump.own_below(layout::RULE_GROUPS) {
            let group: RuleGroup = value.json()?;
            let bundle = Bundle {
                group_index: group.index,
                group_override: group.overrides,
                ..Bundle::empty(&group.id)
            };
            bundles.insert(group.id, bundle);
        }

        for value in self.dump.own_below(layout::RULES) {
            let rule: RuleSpec = value.json()?;
            let bundle = bundles
                .entry(rule.group_id.clone())
                .or_insert_with(|| Bundle::empty(&rule.group_id));
            bundle.rules.push(rule);
        }
        Ok(bundles)
    }

    /// Both PDs store a label rule in the same way.
    fn import_region_labels(&mut self) -> Result<()> {
        let dump = self.dump;

        for value in dump.own_below(layout::REGION_LABELS) {
            let key = format!("{}{}", dump.root, value.name).into_bytes();
            let document: Value = value.json()?;
            self.apply(documents::plan_put(self.state.etcd(), key, &document)?)?;
        }

        let now_nanos = self.pause.now_nanos();
        for rule in region_labels::all(self.state.etcd(), dump.cluster_id, now_nanos)? {
            let id = rule.id.clone();

            if let Err(error) = region_labels::check_patch(vec![rule], Vec::new(), now_nanos) {
                self.findings
                    .block(format!("region label rule {id}: {error}: delete it"));
            }
        }
        Ok(())
    }
}

fn parse_store_id(text: &str) -> Result<u64> {
    text.parse()
        .map_err(|error| malformed(&format!("the store id {text:?}"), error))
}
