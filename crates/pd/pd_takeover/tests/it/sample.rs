//! The recorded keys of a PD 8.5.5 with three stores, after TiDB had stopped.
//!
//! The cluster has a placement policy, a table attribute, a resource group, the keyspace `shop`, a
//! log backup, and some settings and schedulers that differ from the defaults.

use std::collections::BTreeMap;

use kvproto_messages::metapb::Store;
use kvproto_messages::mvccpb::KeyValue;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_takeover::{Dump, Entries, Import, Pause, import};
use protobuf::Message as _;
use serde::Deserialize;
use serde_json::Value;

const RECORDING: &str = include_str!("../../testdata/pd-8.5.5.jsonl");

pub(crate) const CLUSTER_ID: u64 = 7_726_970_961_599_865_337;
pub(crate) const REVISION: i64 = 1000;
/// The time of the recording, in seconds since the Unix epoch.
pub(crate) const NOW: i64 = 1_799_075_750;

pub(crate) const NO_PAUSE: Pause = Pause {
    began_at: NOW,
    now: NOW,
};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Row {
    key: String,
    created: i64,
    written: i64,
    lease: i64,
    text: String,
    hex: String,
}

#[derive(Clone)]
pub(crate) struct Sample(BTreeMap<Vec<u8>, KeyValue>);

/// Returns the full key for a name below PD's root.
pub(crate) fn own(name: &str) -> String {
    format!("/pd/{CLUSTER_ID}/{name}")
}

impl Sample {
    pub(crate) fn load() -> Sample {
        let mut keys = BTreeMap::new();

        for line in RECORDING.lines() {
            let row: Row = serde_json::from_str(line).unwrap();
            let entry = KeyValue {
                key: row.key.into_bytes(),
                value: [row.text.into_bytes(), hex::decode(row.hex).unwrap()].concat(),
                create_revision: row.created,
                mod_revision: row.written,
                version: 1,
                lease: row.lease,
                ..KeyValue::default()
            };
            keys.insert(entry.key.clone(), entry);
        }
        Sample(keys)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&KeyValue> {
        self.0.get(key.as_bytes())
    }

    pub(crate) fn json(&self, key: &str) -> Value {
        serde_json::from_slice(self.get(key).unwrap().get_value()).unwrap()
    }

    pub(crate) fn number(&self, key: &str) -> u64 {
        u64::from_be_bytes(self.get(key).unwrap().get_value().try_into().unwrap())
    }

    pub(crate) fn put(
        &mut self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> &mut KeyValue {
        let key = key.into();

        let entry = self.0.entry(key.clone()).or_default();
        entry.key = key;
        entry.value = value.into();
        entry.mod_revision = REVISION;
        entry
    }

    pub(crate) fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.0.remove(key.as_ref()).unwrap();
    }

    pub(crate) fn edit_json(&mut self, key: &str, edit: impl FnOnce(&mut Value)) {
        let mut document = self.json(key);
        edit(&mut document);

        self.put(key, document.to_string());
    }

    pub(crate) fn edit_store(&mut self, store_id: u64, edit: impl FnOnce(&mut Store)) {
        let key = own(&format!("raft/s/{store_id:020}"));
        let mut store = Store::parse_from_bytes(self.get(&key).unwrap().get_value()).unwrap();
        edit(&mut store);

        self.put(key, store.write_to_bytes().unwrap());
    }

    pub(crate) fn dump(&self) -> Dump {
        Dump::new(CLUSTER_ID, REVISION, self.0.values().cloned().collect())
    }

    pub(crate) fn import(&self) -> Import {
        import(&self.dump(), NO_PAUSE).unwrap()
    }
}

/// Loads metadata as a starting PD does.
pub(crate) fn state_of(entries: &Entries) -> PdState {
    let mut state = PdState::default();

    for (key, value) in entries {
        if let Some(change) = Change::decode(key, value).unwrap() {
            state.apply(change);
        }
    }
    state
}
