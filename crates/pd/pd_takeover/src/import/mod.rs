//! Makes the metadata of this project's PD from the keys of TiKV's PD.
//!
//! Regions are left out: their leaders report them again.

mod gc;
mod scheduling;

use kvproto_messages::keyspacepb::KeyspaceMeta;
use kvproto_messages::metapb::Store;
use pd_core::change::Change;
use pd_core::gc::NULL_KEYSPACE;
use pd_core::state::PdState;
use pd_core::stores::is_removed;
use pd_core::{TSO_BOUND_KEY, resource_groups, version};
use pd_etcd::meta_store::{MetaBatch, number_value};
use pd_etcd::{EtcdChange, KeyWrite, Position, meta_store};

use crate::dump::Dump;
use crate::error::Result;
use crate::findings::Findings;
use crate::pause::Pause;
use crate::{Entries, layout};

pub(crate) const NANOS_PER_MS: u64 = 1_000_000;

/// The keys that the import converts, and those that only the old members need.
const KNOWN_KEYS: [&str; 9] = [
    layout::CLUSTER,
    layout::CONFIG,
    layout::EXTERNAL_TS,
    layout::GC_SAFE_POINT,
    layout::ID_WINDOW,
    layout::KEYSPACE_ID_WINDOW,
    layout::TSO_WINDOW,
    "leader",
    "raft/min_resolved_ts",
];

/// The same for prefixes.
const KNOWN_PREFIXES: [&str; 16] = [
    layout::KEYSPACES,
    layout::KEYSPACE_GC_SAFE_POINTS,
    layout::KEYSPACE_IDS,
    layout::KEYSPACE_SERVICE_SAFE_POINTS,
    layout::REGION_LABELS,
    layout::RESTORE_MARKERS,
    layout::RULES,
    layout::RULE_GROUPS,
    layout::SCHEDULER_CONFIGS,
    layout::SERVICE_SAFE_POINTS,
    layout::STORES,
    layout::WEIGHTS,
    LOCAL_TSO,
    "member/",
    "raft/r/",
    "raft/status/",
];

/// Each data center with a local TSO has a window below it.
const LOCAL_TSO: &str = "lta/";

/// The prefixes of the features that this project's PD lacks.
const UNSUPPORTED: [(&str, &str); 3] = [
    ("affinity_groups/", "affinity groups"),
    ("dc-location/", "local TSO"),
    ("tso/keyspace_groups/", "keyspace groups of the TSO service"),
];

/// The result of [`import`].
#[derive(Debug)]
pub struct Import {
    /// The metadata. It is incomplete if there are blockers.
    pub entries: Entries,
    /// The stores that are not tombstones.
    pub stores: Vec<Store>,
    /// What the operator must know.
    pub findings: Findings,
}

/// Returns the first revision that clients can read after the import of a dump.
///
/// A watch that has seen the whole dump continues one revision after it. It must find that one
/// compacted, or it would never learn that the leased keys are gone.
#[must_use]
pub fn imported_revision(dump_revision: i64) -> i64 {
    dump_revision + 2
}

/// Converts a dump of TiKV's PD.
///
/// # Errors
///
/// Fails if a key of the dump is missing or malformed.
pub fn import(dump: &Dump, pause: Pause) -> Result<Import> {
    let mut stores = dump.stores()?;
    let mut importer = Importer {
        dump,
        pause,
        state: PdState::default(),
        batch: MetaBatch::default(),
        findings: Findings::of_source(dump, &stores),
    };

    importer.classify_keys();
    importer.import_allocators()?;
    importer.import_cluster(&stores)?;
    importer.copy_keys()?;
    importer.import_gc()?;

    // The documents of the scheduler are etcd keys too.
    if importer.has_room_in_etcd() {
        importer.import_scheduling()?;
    }

    let mut entries = Entries::new();
    apply_batch(&mut entries, &importer.batch)?;

    stores.retain(|store| !is_removed(store));
    Ok(Import {
        entries,
        stores,
        findings: importer.findings,
    })
}

/// Applies writes as a metadata store would.
///
/// # Errors
///
/// Fails if a value does not match its checksum.
pub fn apply_batch(entries: &mut Entries, batch: &MetaBatch) -> Result<()> {
    for (engine_key, sealed) in batch.entries() {
        let key = &engine_key[meta_store::PREFIX.len()..];

        if let Some(sealed) = sealed {
            let value = meta_store::open(meta_store::VERSION, key, &sealed)?;
            entries.insert(key.to_vec(), value);
        } else {
            entries.remove(key);
        }
    }
    Ok(())
}

struct Importer<'a> {
    dump: &'a Dump,
    pause: Pause,
    /// The effect of `batch`, against which the next step plans.
    state: PdState,
    batch: MetaBatch,
    findings: Findings,
}

impl Importer<'_> {
    fn apply(&mut self, changes: impl IntoIterator<Item = Change>) -> Result<()> {
        for change in changes {
            change.encode(&mut self.batch)?;
            self.state.apply(change);
        }
        Ok(())
    }

    /// Names the keys of TiKV's PD that no later step reads.
    fn classify_keys(&mut self) {
        let dump = self.dump;

        let mut keys = dump.all().map(|entry| &entry.key);
        if keys.any(|key| key.starts_with(layout::MICROSERVICES.as_bytes())) {
            self.findings
                .block("PD runs as microservices: return it to its normal mode");
        }

        for (prefix, feature) in UNSUPPORTED {
            if dump.own_below(prefix).next().is_some() {
                self.findings.block(format!(
                    "the cluster uses {feature}, which this PD lacks: turn that off"
                ));
            }
        }

        for value in dump.own_below("") {
            let name = value.name.as_str();
            let has_known_prefix = KNOWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));

            if name.ends_with("/leader_priority") {
                self.findings
                    .add_not_carried(format!("the leader priority of an old member ({name})"));
            } else if !KNOWN_KEYS.contains(&name) && !has_known_prefix {
                self.findings
                    .add_not_carried(format!("the key {}{name}", dump.root));
            }
        }
    }

    /// Continues ids and timestamps after their windows.
    fn import_allocators(&mut self) -> Result<()> {
        let dump = self.dump;

        let last_id = dump.required(layout::ID_WINDOW)?.big_endian()?;
        self.apply([Change::IdWindow(last_id)])?;

        let mut window_nanos = dump.required(layout::TSO_WINDOW)?.big_endian()?;
        for value in dump.own_below(LOCAL_TSO) {
            if value.name.ends_with(layout::TSO_WINDOW) {
                window_nanos = window_nanos.max(value.big_endian()?);
            }
        }

        let bound_ms = window_nanos.div_ceil(NANOS_PER_MS);
        self.batch
            .put(TSO_BOUND_KEY.to_vec(), number_value(bound_ms));

        if let Some(value) = dump.own(layout::EXTERNAL_TS) {
            self.apply([Change::ExternalTs(value.hexadecimal()?)])?;
        }
        Ok(())
    }

    fn import_cluster(&mut self, stores: &[Store]) -> Result<()> {
        let dump = self.dump;
        self.apply([Change::ClusterPut(
            dump.required(layout::CLUSTER)?.message()?,
        )])?;

        // Tombstones come too, or a removed store could register again.
        let mut versions = Vec::new();
        for store in stores {
            self.apply([Change::StorePut(Box::new(store.clone()))])?;

            if !is_removed(store) {
                versions.push(version::parse(store.get_version())?);
            }
        }
        self.apply(versions.into_iter().min().map(Change::ClusterVersion))?;

        for value in dump.own_below(layout::KEYSPACES) {
            let mut keyspace: KeyspaceMeta = value.message()?;

            // Go omits an id of 0, and clients of this PD expect it.
            keyspace.set_id(keyspace.get_id());
            self.apply([Change::KeyspacePut(Box::new(keyspace))])?;
        }
        Ok(())
    }

    fn has_room_in_etcd(&mut self) -> bool {
        let etcd = self.state.etcd();
        let bytes_max = etcd.limits().live_bytes_max;

        let has_room = etcd.live_bytes() < bytes_max;
        if !has_room {
            self.findings.block(format!(
                "clients keep {} MiB in etcd, and this PD holds {} MiB: delete keys",
                etcd.live_bytes() >> 20,
                bytes_max >> 20
            ));
        }
        has_room
    }

    /// Copies the lasting keys of clients with their revisions, which some use as versions.
    fn copy_keys(&mut self) -> Result<()> {
        let dump = self.dump;

        let revision = imported_revision(dump.revision);
        self.apply([Change::Etcd(EtcdChange::Compact {
            revision,
            current: revision,
            dropped: Vec::new(),
        })])?;

        for (sub, entry) in (0..).zip(dump.copied()) {
            let position = Position {
                revision: entry.mod_revision,
                sub,
            };
            let write = EtcdChange::Write(position, KeyWrite::Put(entry.clone()));
            self.apply([Change::Etcd(write)])?;
        }

        for group in resource_groups::list(self.state.etcd(), NULL_KEYSPACE)? {
            if !group.get_r_u_settings().has_r_u() {
                self.findings.block(format!(
                    "resource group {:?} is not measured in request units: drop it",
                    group.get_name()
                ));
            }
        }
        Ok(())
    }
}
