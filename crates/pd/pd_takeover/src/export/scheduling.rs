//! Exports settings, schedulers, placement rules and region labels. The settings that only TiKV's
//! PD knows keep the values that they had there.

use std::collections::BTreeMap;

use pd_core::keyspaces::keyspace_bound;
use pd_core::stores::is_removed;
use pd_scheduler::evictions::Evictions;
use pd_scheduler::rules::RuleSet;
use pd_scheduler::schedulers::Schedulers;
use pd_scheduler::store_settings::StoreSettings;
use pd_scheduler::{evictions, region_labels, rules, settings};
use serde_json::json;

use super::Exporter;
use crate::error::Result;
use crate::layout::{
    self, Config, KeyRange, Label, RuleGroup, Scheduler, SchedulerEntry, StoreRanges,
};

/// The default of TiKV's PD.
const OPERATORS_PER_ROUND: u64 = 3;

/// The first byte of the raw keys of a keyspace, and of its transactional keys.
const KEY_MODES: [u8; 2] = *b"rx";

impl Exporter<'_> {
    pub(super) fn export_scheduling(&mut self) -> Result<()> {
        let mut config: Config = self.dump.required(layout::CONFIG)?.json()?;

        self.export_settings(&mut config)?;
        self.export_store_settings(&mut config)?;
        self.export_schedulers(&mut config)?;
        self.put_json(layout::CONFIG, &config);

        self.export_rules()?;
        self.export_region_labels()
    }

    fn export_settings(&self, config: &mut Config) -> Result<()> {
        // The import has stored every setting with an effect, so no other can differ.
        let overrides = settings::in_force(self.state.etcd(), self.dump.cluster_id)?;

        // This has booleans as text, as TiKV's PD needs them.
        let sections = settings::effective(&overrides);

        for (section, name) in overrides.keys().filter_map(|key| key.split_once('.')) {
            let stored = match section {
                "schedule" => &mut config.schedule.settings,
                "replication" => &mut config.replication,
                _ => &mut config.pd_server,
            };
            stored.insert(name.to_owned(), sections[section][name].clone());
        }
        Ok(())
    }

    fn export_store_settings(&mut self, config: &mut Config) -> Result<()> {
        let state = self.state;
        let stored = StoreSettings::stored(state.etcd(), self.dump.cluster_id)?;
        let mut limits = BTreeMap::new();

        let stores = state.stores().iter().map(|info| &info.store);
        for store in stores.filter(|store| !is_removed(store)) {
            let store_id = store.get_id();
            limits.insert(store_id.to_string(), stored.limit(store_id).clone());

            let weight = stored.weight(store_id);
            let prefix = format!("{}{store_id:020}", layout::WEIGHTS);
            self.put_json(&format!("{prefix}/leader"), &weight.leader);
            self.put_json(&format!("{prefix}/region"), &weight.region);
        }

        config.schedule.store_limit = Some(limits);
        Ok(())
    }

    fn export_schedulers(&mut self, config: &mut Config) -> Result<()> {
        let etcd = self.state.etcd();
        let cluster_id = self.dump.cluster_id;
        let schedulers = Schedulers::stored(etcd, cluster_id)?;
        let running = schedulers.names(&Evictions::default());

        for scheduler in layout::PLAIN_SCHEDULERS {
            let entry = SchedulerEntry {
                kind: scheduler.kind.to_owned(),
                disable: !running.contains(&scheduler.name),
                ..SchedulerEntry::default()
            };
            replace_entry(config, scheduler, Some(entry));
        }

        let evicted = evictions::without_end(etcd, cluster_id)?;
        self.export_stores_of(config, layout::EVICT_LEADER, &evicted);

        let granted = Vec::from_iter(schedulers.granted().iter().copied());
        self.export_stores_of(config, layout::GRANT_LEADER, &granted);

        let began_at = self.pause.began_at.unsigned_abs();
        let all_evicted = Evictions::in_force(etcd, cluster_id, began_at)?;
        for store_id in all_evicted.store_ids() {
            if !evicted.contains(&store_id) {
                self.findings.block(format!(
                    "store {store_id} is drained for a time: run tikv-ctl drain --end {store_id}"
                ));
            }
        }
        self.findings.add_not_carried("the pauses of schedulers");

        let labels = schedulers.reject_leader.into_iter();
        let rejected = Vec::from_iter(labels.map(|(key, value)| Label { key, value }));
        let properties = config.label_property.get_or_insert_default();

        if rejected.is_empty() {
            properties.remove(layout::REJECT_LEADER);
        } else {
            properties.insert(layout::REJECT_LEADER.to_owned(), rejected);
        }
        Ok(())
    }

    /// Writes a scheduler that exists as long as it has stores.
    fn export_stores_of(&mut self, config: &mut Config, scheduler: Scheduler, store_ids: &[u64]) {
        let key = format!("{}{}", layout::SCHEDULER_CONFIGS, scheduler.name);

        // TiKV's PD drops the whole scheduler if it does not know one of its stores.
        let stores = self.state.stores();
        let mut store_ids = store_ids.to_vec();
        store_ids.retain(|store_id| stores.check_alive(*store_id).is_ok());

        let Some(first_id) = store_ids.first() else {
            replace_entry(config, scheduler, None);
            self.delete(&key);
            return;
        };

        // TiKV's PD needs the arguments with which the scheduler was added, and then ignores them.
        let entry = SchedulerEntry {
            kind: scheduler.kind.to_owned(),
            args: Some(vec![first_id.to_string()]),
            ..SchedulerEntry::default()
        };
        replace_entry(config, scheduler, Some(entry));

        let with_all_keys = |store_id: &u64| (*store_id, vec![KeyRange::default()]);
        let stores = StoreRanges {
            store_id_ranges: store_ids.iter().map(with_all_keys).collect(),
            batch: OPERATORS_PER_ROUND,
        };
        self.put_json(&key, &stores);
    }

    fn export_rules(&mut self) -> Result<()> {
        // TiKV's PD checks the rules when it loads them.
        for reason in rules::stale_rules(self.state, self.dump.cluster_id)? {
            self.findings
                .block(format!("TiKV's PD would delete the placement {reason}"));
        }

        for bundle in RuleSet::load(self.state.etcd(), self.dump.cluster_id)?.bundles() {
            for rule in &bundle.rules {
                let group_id = hex::encode(&rule.group_id);
                let rule_id = hex::encode(&rule.id);
                self.put_json(&format!("{}{group_id}-{rule_id}", layout::RULES), rule);
            }

            if bundle.group_index != 0 || bundle.group_override {
                let group = RuleGroup {
                    id: bundle.group_id,
                    index: bundle.group_index,
                    overrides: bundle.group_override,
                };
                self.put_json(&format!("{}{}", layout::RULE_GROUPS, group.id), &group);
            }
        }
        Ok(())
    }

    fn export_region_labels(&mut self) -> Result<()> {
        let state = self.state;

        // Without these rules, TiKV's PD would merge the regions of neighbouring keyspaces.
        for id in state.keyspaces().iter().map(|keyspace| keyspace.get_id()) {
            let ranges = KEY_MODES.map(|mode| {
                json!({
                    "start_key": hex::encode(keyspace_bound(mode, id)),
                    "end_key": hex::encode(keyspace_bound(mode, id + 1)),
                })
            });

            let rule_id = format!("{}{id}", layout::KEYSPACE_LABEL_IDS);
            let rule = json!({
                "id": rule_id,
                "labels": [{ "key": "id", "value": id.to_string() }],
                "rule_type": "key-range",
                "data": ranges,
            });
            self.put_json(&format!("{}{rule_id}", layout::REGION_LABELS), &rule);
        }

        let now_nanos = self.pause.now_nanos();
        for rule in region_labels::all(state.etcd(), self.dump.cluster_id, now_nanos)? {
            self.put_json(&format!("{}{}", layout::REGION_LABELS, rule.id), &rule);
        }
        Ok(())
    }
}

/// Removes the entries of a scheduler, and adds `entry` at the end.
fn replace_entry(config: &mut Config, scheduler: Scheduler, entry: Option<SchedulerEntry>) {
    let entries = &mut config.schedule.schedulers;

    entries.retain(|existing| existing.kind != scheduler.kind);
    entries.extend(entry);
}
