//! Brings the keys of TiKV's PD up to date with the metadata of this project's PD.
//!
//! The export makes the wanted value of every key that it knows, and compares it with the dump. So
//! it can be repeated after any part of its writes.

mod scheduling;

use std::collections::BTreeMap;

use access::{Mode, POLICY_KEY, Policy};
use kvproto_messages::keyspacepb::KeyspaceState;
use kvproto_messages::metapb::Store;
use pd_core::TSO_BOUND_KEY;
use pd_core::change::Change;
use pd_core::gc::{FOREVER, GC_WORKER, Moment, NULL_KEYSPACE, Place};
use pd_core::keyspaces::has_own_gc;
use pd_core::state::PdState;
use pd_core::stores::is_removed;
use pd_etcd::meta_store::parse_number;
use pd_etcd::requests;
use pd_scheduler::documents;
use protobuf::Message;
use serde::Serialize;

use crate::dump::Dump;
use crate::error::{Result, malformed};
use crate::findings::Findings;
use crate::import::NANOS_PER_MS;
use crate::layout::{self, SafePoint};
use crate::pause::Pause;
use crate::{Entries, Writes};

/// Below these prefixes, the export deletes the keys that it does not write.
const REPLACED_PREFIXES: [&str; 7] = [
    layout::KEYSPACE_GC_SAFE_POINTS,
    layout::KEYSPACE_SERVICE_SAFE_POINTS,
    layout::REGION_LABELS,
    layout::RULES,
    layout::RULE_GROUPS,
    layout::SERVICE_SAFE_POINTS,
    layout::WEIGHTS,
];

/// This PD keeps the resource groups of keyspaces below it. PD 8.5 has none.
const KEYSPACE_RESOURCE_GROUPS: &[u8] = b"resource_group/keyspace/";

/// The result of [`export`].
#[derive(Debug)]
pub struct Export {
    /// The keys that differ.
    pub writes: Writes,
    /// The stores that are not tombstones.
    pub stores: Vec<Store>,
    /// What the operator must know.
    pub findings: Findings,
}

/// Returns the writes after which `dump` continues the cluster of `entries`.
///
/// # Errors
///
/// Fails if either side has a missing or malformed key.
pub fn export(entries: &Entries, dump: &Dump, pause: Pause) -> Result<Export> {
    let (state, last_id) = load(entries)?;
    let source = dump_of(&state)?;
    let mut stores = Vec::from_iter(state.stores().iter().map(|info| info.store.clone()));

    let mut exporter = Exporter {
        state: &state,
        dump,
        pause,
        wanted: BTreeMap::new(),
        findings: Findings::of_source(&source, &stores),
    };

    exporter.delete_replaced_keys();
    exporter.copy_keys(&source)?;
    exporter.export_allocators(entries, last_id)?;
    exporter.export_stores(&stores)?;
    exporter.export_keyspaces()?;
    exporter.export_gc();
    exporter.export_scheduling()?;

    let mut writes = exporter.wanted;
    writes.retain(|key, value| dump.get(key) != value.as_deref());
    stores.retain(|store| !is_removed(store));

    Ok(Export {
        writes,
        stores,
        findings: exporter.findings,
    })
}

/// Returns the state, and the last id that PD may have allocated.
fn load(entries: &Entries) -> Result<(PdState, u64)> {
    let mut state = PdState::default();
    let mut last_id = 0;

    for (key, value) in entries {
        match Change::decode(key, value)? {
            Some(Change::IdWindow(end)) => last_id = end,
            Some(Change::RegionPut(_)) | None => {}
            Some(change) => state.apply(change),
        }
    }
    Ok((state, last_id))
}

fn dump_of(state: &PdState) -> Result<Dump> {
    // In etcd's notation, an end of `\0` means no end.
    let all_keys = requests::range([0], [0]);

    let etcd = state.etcd();
    let response = etcd.range(&all_keys).map_err(pd_etcd::Error::from)?;
    let cluster_id = state.cluster()?.get_id();

    Ok(Dump::new(cluster_id, etcd.revision(), response.kvs.into()))
}

struct Exporter<'a> {
    state: &'a PdState,
    dump: &'a Dump,
    pause: Pause,
    /// `None` for a key that must not exist.
    wanted: Writes,
    findings: Findings,
}

impl Exporter<'_> {
    /// Sets a key below the root.
    fn put(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        let key = format!("{}{name}", self.dump.root);

        self.wanted.insert(key.into_bytes(), Some(value.into()));
    }

    fn put_json(&mut self, name: &str, document: &impl Serialize) {
        let json = serde_json::to_vec(document).expect("map keys are strings or numbers");

        self.put(name, json);
    }

    /// Keeps a value that means the same, because a map in a message has no fixed order.
    fn put_message<M: Message + PartialEq>(&mut self, name: &str, message: &M) -> Result<()> {
        let stored = self.dump.own(name).map(|value| value.message::<M>());
        if stored.transpose()?.as_ref() == Some(message) {
            return Ok(());
        }

        let bytes = message.write_to_bytes();
        self.put(name, bytes.map_err(|error| malformed(name, error))?);
        Ok(())
    }

    /// Raises a big-endian number.
    fn raise(&mut self, name: &str, least: u64) -> Result<()> {
        let stored = self.dump.own(name).map(|value| value.big_endian());

        if stored.transpose()?.unwrap_or(0) < least {
            self.put(name, least.to_be_bytes());
        }
        Ok(())
    }

    fn delete(&mut self, name: &str) {
        let key = format!("{}{name}", self.dump.root);

        self.wanted.insert(key.into_bytes(), None);
    }

    /// Later steps put back the keys that are to stay.
    fn delete_replaced_keys(&mut self) {
        let dump = self.dump;

        for entry in dump.copied() {
            self.wanted.insert(entry.key.clone(), None);
        }

        for prefix in REPLACED_PREFIXES {
            for value in dump.own_below(prefix) {
                self.delete(&value.name);
            }
        }
    }

    fn copy_keys(&mut self, source: &Dump) -> Result<()> {
        for entry in source.copied() {
            if entry.key.starts_with(KEYSPACE_RESOURCE_GROUPS) {
                let key = entry.key.escape_ascii();
                self.findings.block(format!(
                    "TiKV's PD would not enforce the resource group of a keyspace ({key}): drop it"
                ));
            }

            self.wanted
                .insert(entry.key.clone(), Some(entry.value.clone()));
        }

        let policy: Option<Policy> = documents::read(self.state.etcd(), POLICY_KEY.as_bytes())?;
        if policy.is_some_and(|policy| policy.mode != Mode::Off) {
            self.findings
                .block("TiKV's PD has no roles: run tikv-ctl access mode off");
        }
        Ok(())
    }

    fn export_allocators(&mut self, entries: &Entries, last_id: u64) -> Result<()> {
        self.raise(layout::ID_WINDOW, last_id)?;

        let bound = entries.get(TSO_BOUND_KEY).map_or(&[][..], Vec::as_slice);
        let bound_nanos = parse_number(TSO_BOUND_KEY, bound)?.saturating_mul(NANOS_PER_MS);

        // TiKV's PD reads the window as a signed number.
        if i64::try_from(bound_nanos).is_err() {
            self.findings
                .block("the timestamps are beyond the year 2262, where those of TiKV's PD end");
        }
        self.raise(layout::TSO_WINDOW, bound_nanos)?;

        let external_ts = self.state.external_ts();
        if external_ts != 0 {
            self.put(layout::EXTERNAL_TS, format!("{external_ts:x}"));
        }
        Ok(())
    }

    fn export_stores(&mut self, stores: &[Store]) -> Result<()> {
        for store in stores {
            let name = format!("{}{:020}", layout::STORES, store.get_id());
            self.put_message(&name, store)?;
        }
        Ok(())
    }

    fn export_keyspaces(&mut self) -> Result<()> {
        let keyspaces = self.state.keyspaces();

        for keyspace in keyspaces.iter() {
            let id = keyspace.get_id();
            self.put_message(&format!("{}{id:08}", layout::KEYSPACES), keyspace)?;

            let name = format!("{}{}", layout::KEYSPACE_IDS, keyspace.get_name());
            self.put(&name, id.to_string());
        }

        let last_id = keyspaces.next_id() - 1;
        self.raise(layout::KEYSPACE_ID_WINDOW, last_id.into())
    }

    fn export_gc(&mut self) {
        let state = self.state;

        if !state.gc().is_claimed() {
            self.findings.add_not_carried(
                "PD's own GC: under TiKV's PD, old versions stay unless TiDB runs",
            );
        }

        let gc_safe_point = state.gc().points(NULL_KEYSPACE).gc;
        if gc_safe_point != 0 {
            self.put(layout::GC_SAFE_POINT, format!("{gc_safe_point:x}"));
        }
        self.export_services();

        // Under TiKV's PD, the stores collect every keyspace by the cluster's safe point.
        for keyspace in state.keyspaces().iter().filter(|meta| has_own_gc(meta)) {
            if keyspace.get_state() != KeyspaceState::TOMBSTONE {
                let name = keyspace.get_name();
                self.findings.block(format!(
                    "keyspace {name} has keyspace-level GC, and would lose versions that its \
                     barriers hold: move its data away, and set its state to tombstone"
                ));
            }
        }
    }

    /// Writes the barriers as service safe points.
    fn export_services(&mut self) {
        let gc = self.state.gc();

        // TiKV's PD decides which barriers have expired, because this machine's clock may be wrong.
        let before_any_expiry = Moment {
            ts: 0,
            seconds: i64::MIN,
        };

        // TiKV's PD admits no service below the lowest one, which keeps them above this point.
        let mut services = BTreeMap::from([(GC_WORKER, (gc.points(NULL_KEYSPACE).txn, FOREVER))]);

        for place in [Place::Global, Place::Scope(NULL_KEYSPACE)] {
            for (service_id, barrier) in gc.live_barriers(place, before_any_expiry) {
                let (ts, expires_at) = services.entry(service_id).or_insert((u64::MAX, i64::MIN));

                *ts = barrier.ts.min(*ts);
                *expires_at = self.pause.extend(barrier.expires_at).max(*expires_at);
            }
        }

        for (service_id, (ts, expires_at)) in services {
            let point = SafePoint {
                keyspace_id: None,
                service_id: service_id.to_owned(),
                expired_at: Some(expires_at),
                safe_point: ts,
            };
            let name = format!("{}{service_id}", layout::SERVICE_SAFE_POINTS);
            self.put_json(&name, &point);
        }
    }
}
