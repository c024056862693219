//! What a conversion has found, and the checks that hold in both directions.

use std::collections::BTreeSet;

use kvproto_messages::metapb::{Store, StoreState};
use pd_core::stores::is_removed;

use crate::dump::Dump;
use crate::layout;

/// This project's stores add their protocol revision to the version, as in `8.5.5+raft.5`.
const OWN_VERSION_MARK: &str = "+raft.";

/// A part of a leased key, and the client that holds such keys while it runs.
const CLIENT_KEYS: [(&str, &str); 4] = [
    ("/tidb/server/info/", "TiDB"),
    ("/__cdc_meta__/capture/", "TiCDC"),
    ("/tidb/brie/import", "an import or a restore"),
    (
        "/config/ttl/",
        "a tool that has changed settings for a time",
    ),
];

/// What an operator must know before a move.
#[derive(Debug, Default)]
pub struct Findings {
    /// What the other PD cannot honour. Each line names its remedy.
    pub blockers: Vec<String>,
    /// The clients that must stop first, or they could elect an owner in each PD.
    pub running_clients: BTreeSet<&'static str>,
    /// What the move leaves behind, or what has no effect afterwards.
    pub not_carried: Vec<String>,
}

impl Findings {
    /// Checks the PD that has the cluster before the move.
    pub(crate) fn of_source(source: &Dump, stores: &[Store]) -> Findings {
        let mut findings = Findings::default();

        findings.find_clients(source);
        for store in stores.iter().filter(|store| !is_removed(store)) {
            findings.check_store(store);
        }

        for marker in source.own_below(layout::RESTORE_MARKERS) {
            findings.block(format!(
                "a restore is running ({}): wait until it ends",
                marker.name
            ));
        }
        findings
    }

    pub(crate) fn block(&mut self, reason: impl Into<String>) {
        self.blockers.push(reason.into());
    }

    pub(crate) fn add_not_carried(&mut self, what: impl Into<String>) {
        self.not_carried.push(what.into());
    }

    fn find_clients(&mut self, source: &Dump) {
        let mut has_leased_keys = false;

        for entry in source.all().filter(|entry| entry.lease != 0) {
            let key = String::from_utf8_lossy(&entry.key);
            let clients = CLIENT_KEYS.iter().filter(|(part, _)| key.contains(part));

            self.running_clients
                .extend(clients.map(|(_, client)| client));
            has_leased_keys |= layout::is_copied(&entry.key, &source.root);
        }

        if has_leased_keys {
            self.add_not_carried(
                "etcd keys with a lease, which their clients write again when they start",
            );
        }
    }

    fn check_store(&mut self, store: &Store) {
        let store_id = store.get_id();
        let address = store.get_address();

        if store.get_state() == StoreState::Offline {
            self.block(format!(
                "store {store_id} at {address} is being removed: wait until it is a tombstone"
            ));
        } else if !store.get_version().contains(OWN_VERSION_MARK) {
            self.block(format!(
                "store {store_id} at {address} runs TiKV or TiFlash: replace or remove it first"
            ));
        }
    }
}
