//! What a PD of either kind says about its cluster over HTTP, in a form that can be compared.
//!
//! A report shares no code path with the conversion of keys. So equal reports show that the other
//! PD has understood what it was given.

use std::collections::{BTreeMap, BTreeSet};

use pd_core::gc::GC_WORKER;
use pd_scheduler::format::{or_empty, parse_duration};
use pd_scheduler::placement_settings::has_effect;
use pd_scheduler::rules::Bundle;
use pd_scheduler::{region_labels, settings};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::error::{Error, malformed};
use crate::layout::{self, Config, Label, SafePoint, StoreRanges};

/// A barrier that expires sooner than this may be gone before the comparison.
const BARRIER_SECONDS_MIN: i64 = 300;

/// The value of `state` for a removed store.
const TOMBSTONE: u64 = 2;

/// With placement rules, the rule `pd/default` has the effect of these settings.
const DEFAULT_RULE_SETTINGS: [&str; 3] = [
    "replication.isolation-level",
    "replication.location-labels",
    "replication.max-replicas",
];

/// The facts about a cluster, by a name that an operator understands.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// What must stay the same.
    values: BTreeMap<String, String>,
    /// What may only grow.
    floors: BTreeMap<String, u64>,
    /// When PD last heard from each store, in nanoseconds since the Unix epoch.
    heartbeats: BTreeMap<u64, u64>,
}

impl Report {
    /// Asks a PD. `get` returns the JSON at a path, and `now` is in seconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// Fails if `get` does, or a response is malformed.
    pub fn read<E: From<Error>>(
        get: impl Fn(&str) -> Result<Value, E>,
        now: i64,
    ) -> Result<Report, E> {
        let mut reader = Reader {
            get: &get,
            report: Report::default(),
        };

        let cluster: Value = reader.fetch("v1/cluster")?;
        reader.add("cluster id".to_owned(), &cluster["id"]);

        reader.read_settings_and_rules()?;
        reader.read_stores()?;
        reader.read_region_labels()?;
        reader.read_schedulers()?;
        reader.read_keyspaces()?;
        reader.read_gc(now)?;
        Ok(reader.report)
    }

    /// Adds a number that the next PD must reach.
    pub fn add_floor(&mut self, name: &str, floor: u64) {
        self.floors.insert(name.to_owned(), floor);
    }

    /// Returns the number of facts.
    #[must_use]
    pub fn fact_count(&self) -> usize {
        self.values.len() + self.floors.len()
    }

    /// Returns how the report of the next PD fails to continue this one.
    #[must_use]
    pub fn differences(&self, next: &Report) -> Vec<String> {
        let mut differences = Vec::new();

        for name in BTreeSet::from_iter(self.values.keys().chain(next.values.keys())) {
            let before = self.values.get(name).map_or("absent", String::as_str);
            let after = next.values.get(name).map_or("absent", String::as_str);

            if before != after {
                differences.push(format!("{name} was {before}, and is {after}"));
            }
        }

        for (name, before) in &self.floors {
            match next.floors.get(name) {
                Some(after) if after >= before => {}
                Some(after) => differences.push(format!("{name} fell from {before} to {after}")),
                None => differences.push(format!("{name} was {before}, and is absent")),
            }
        }

        for (store_id, before) in &self.heartbeats {
            if next.heartbeats.get(store_id) <= Some(before) {
                differences.push(format!("store {store_id} has sent no heartbeat"));
            }
        }
        differences
    }
}

struct Reader<'a, E> {
    get: &'a dyn Fn(&str) -> Result<Value, E>,
    report: Report,
}

impl<E: From<Error>> Reader<'_, E> {
    fn fetch<T: DeserializeOwned>(&self, path: &str) -> Result<T, E> {
        let path = format!("/pd/api/{path}");
        let document = (self.get)(&path)?;

        Ok(serde_json::from_value(document).map_err(|error| malformed(&path, error))?)
    }

    fn add(&mut self, name: String, value: &impl Serialize) {
        self.report.values.insert(name, json!(value).to_string());
    }

    fn read_settings_and_rules(&mut self) -> Result<(), E> {
        let config: Config = self.fetch("v1/config")?;

        let with_effect = config.settings().filter(|(name, _)| has_effect(name));
        let reported = Map::from_iter(with_effect.map(|(name, value)| (name, value.clone())));
        let mut values = settings::check(reported, None).map_err(Error::from)?;

        // TiKV's PD omits this setting while it is off.
        let halts = values.entry("schedule.halt-scheduling".to_owned());
        halts.or_insert(json!(false));

        // A limit of 0 follows from the size, and only TiKV's PD reports the result.
        values.remove("schedule.max-merge-region-keys");

        if values.get("replication.enable-placement-rules") == Some(&json!(true)) {
            values.retain(|name, _| !DEFAULT_RULE_SETTINGS.contains(&name.as_str()));
            self.read_rules()?;
        }

        for (name, value) in values {
            // The same time may be `20m` or `20m0s`.
            let value = match value.as_str().and_then(parse_duration) {
                Some(duration) => json!(format!("{duration:?}")),
                None => value,
            };
            self.add(format!("setting {name}"), &value);
        }
        Ok(())
    }

    fn read_rules(&mut self) -> Result<(), E> {
        for bundle in self.fetch::<Vec<Bundle>>("v1/config/placement-rule")? {
            for rule in &bundle.rules {
                self.add(format!("placement rule {}", rule.name()), rule);
            }

            if bundle.group_index != 0 || bundle.group_override {
                let group =
                    json!({ "index": bundle.group_index, "override": bundle.group_override });
                self.add(format!("rule group {}", bundle.group_id), &group);
            }
        }
        Ok(())
    }

    fn read_stores(&mut self) -> Result<(), E> {
        let listing: StoreListing = self.fetch("v1/stores?state=0&state=1&state=2")?;
        let limits: Value = self.fetch("v1/stores/limit")?;

        for StoreEntry { store, status } in listing.stores {
            let name = format!("store {}", store.id);

            if store.state == TOMBSTONE {
                // This PD does not list a purged tombstone, which has no address.
                if !store.address.is_empty() {
                    self.add(name, &"a tombstone");
                }
                continue;
            }

            let labels = store.labels.into_iter();
            let limit = &limits[store.id.to_string()];
            let description = json!({
                "address": store.address,
                "labels": BTreeMap::from_iter(labels.map(|label| (label.key, label.value))),
                "leader-weight": status["leader_weight"].as_f64(),
                "region-weight": status["region_weight"].as_f64(),
                "add-peer": limit["add-peer"].as_f64(),
                "remove-peer": limit["remove-peer"].as_f64(),
            });
            self.add(name, &description);

            let heartbeats = &mut self.report.heartbeats;
            heartbeats.insert(store.id, store.last_heartbeat);
        }
        Ok(())
    }

    fn read_region_labels(&mut self) -> Result<(), E> {
        let rules: Option<Vec<region_labels::Rule>> = self.fetch("v1/config/region-label/rules")?;

        for rule in rules.into_iter().flatten() {
            // Only TiKV's PD needs a rule for each keyspace.
            if !rule.id.starts_with(layout::KEYSPACE_LABEL_IDS) && !rule.has_ttl() {
                self.add(format!("region label rule {}", rule.id), &rule);
            }
        }
        Ok(())
    }

    fn read_schedulers(&mut self) -> Result<(), E> {
        let names: Option<BTreeSet<String>> = self.fetch("v1/schedulers")?;
        let names = names.unwrap_or_default();

        for scheduler in layout::PLAIN_SCHEDULERS {
            if names.contains(scheduler.name) {
                self.add(scheduler.name.to_owned(), &"on");
            }
        }

        for scheduler in [layout::EVICT_LEADER, layout::GRANT_LEADER] {
            if names.contains(scheduler.name) {
                let path = format!("v1/scheduler-config/{}/list", scheduler.name);
                let stores: StoreRanges = self.fetch(&path)?;

                let store_ids = Vec::from_iter(stores.store_id_ranges.into_keys());
                self.add(scheduler.name.to_owned(), &store_ids);
            }
        }

        let properties: BTreeMap<String, Vec<Label>> = self.fetch("v1/config/label-property")?;
        for label in properties.get(layout::REJECT_LEADER).into_iter().flatten() {
            let name = format!("label property {}={}", label.key, label.value);
            self.add(name, &layout::REJECT_LEADER);
        }
        Ok(())
    }

    fn read_keyspaces(&mut self) -> Result<(), E> {
        let mut page_token = String::new();

        loop {
            let path = format!("v2/keyspaces?limit=1000&page_token={page_token}");
            let page: KeyspacePage = self.fetch(&path)?;

            for keyspace in &page.keyspaces {
                self.add(format!("keyspace {}", keyspace.name), keyspace);
            }

            if page.next_page_token.is_empty() {
                return Ok(());
            }
            page_token = page.next_page_token;
        }
    }

    fn read_gc(&mut self, now: i64) -> Result<(), E> {
        let gc: GcListing = self.fetch("v1/gc/safepoint")?;
        self.report.add_floor("the GC safe point", gc.gc_safe_point);

        for service in gc.service_gc_safe_points {
            let will_last = service.expired_at >= Some(now + BARRIER_SECONDS_MIN);

            if will_last && service.service_id != GC_WORKER {
                let name = format!("GC barrier {}", service.service_id);

                // This PD may list a global barrier and one of the cluster under the same id.
                let floor = self.report.floors.entry(name).or_insert(u64::MAX);
                *floor = service.safe_point.min(*floor);
            }
        }
        Ok(())
    }
}

#[derive(Deserialize)]
struct StoreListing {
    #[serde(deserialize_with = "or_empty")]
    stores: Vec<StoreEntry>,
}

#[derive(Deserialize)]
struct StoreEntry {
    store: StoreFields,
    #[serde(default)]
    status: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoreFields {
    id: u64,
    address: String,
    state: u64,
    labels: Vec<Label>,
    last_heartbeat: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct KeyspacePage {
    #[serde(deserialize_with = "or_empty")]
    keyspaces: Vec<KeyspaceFields>,
    next_page_token: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct KeyspaceFields {
    id: u32,
    name: String,
    state: String,
    config: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GcListing {
    gc_safe_point: u64,
    #[serde(deserialize_with = "or_empty")]
    service_gc_safe_points: Vec<SafePoint>,
}
