//! The `[pd]` sections: external PD endpoints and the settings of the embedded PD.
//!
//! This module only declares and validates the keys; the `pd` crate defines the limits.

use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::checks::{Empty, address, check_advertised, duration_within};
use super::{Config, Problem};

/// The live data of the etcd store may take `memory-usage-limit` divided by this.
const ETCD_LIVE_DIVISOR: u64 = 4;
/// The same for its history.
const ETCD_HISTORY_DIVISOR: u64 = 8;

/// `[pd]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct PdConfig {
    /// Addresses (`host:port`) of the external placement driver (PD); one reachable member is
    /// enough. If empty, this server runs an embedded PD.
    pub endpoints: Vec<String>,
    /// PD addresses of an existing cluster to join. While that cluster has fewer than
    /// `pd.embedded.max-members` PD members, this server also runs one, so that any server may
    /// fail. Use `pd.endpoints` instead for a server that must never run a PD member.
    pub join: Vec<String>,
    /// The servers that form a new cluster, each as `host:port` of its PD (for clients or for
    /// members) or, as in PD, `NAME=URL`. Give every server the same list, at every start. They
    /// found the cluster on `tikv-ctl init`; if it exists, an empty server joins it.
    pub initial_cluster: Vec<String>,
    /// The embedded PD, which this server runs when `endpoints` is empty.
    pub embedded: EmbeddedPdConfig,
}

/// `[pd.embedded]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct EmbeddedPdConfig {
    /// Name of the embedded PD member. If empty, it is taken from `pd.initial-cluster` or made from
    /// the member's address.
    pub name: String,
    /// Continues the cluster with this server as its only PD member, after the quorum is lost for
    /// good: see [recovery](../operate/recovery.md). It acts at one start, and is rejected
    /// while a quorum runs.
    pub force_new_cluster: bool,
    /// Address on which the embedded PD listens for clients.
    pub addr: String,
    /// Address that the embedded PD advertises to clients. If empty, `pd.embedded.addr` is used.
    pub advertise_addr: String,
    /// Address on which the embedded PD listens for other PD members, once there are any.
    pub peer_addr: String,
    /// Peer address that the embedded PD advertises to other PD members. If empty,
    /// `pd.embedded.peer-addr` is used.
    pub advertise_peer_addr: String,
    /// Number of servers that run an embedded PD member, 1 to 5. Must be the same on all servers.
    /// With 3 members the cluster survives the loss of 1 server; with 5 it survives the loss of 2,
    /// if regions also have 5 replicas.
    pub max_members: usize,
    /// How long old MVCC versions stay readable. The embedded PD keeps the GC safe point this far
    /// behind the current time, unless a client (TiDB or an application) advances the safe point
    /// itself. `0s` leaves GC to clients; other values must be from 10 s to 10 years. Raise it if
    /// transactions or backups read further back. Locks of dead transactions are resolved first; a
    /// transaction that runs longer holds the safe point back until it ends.
    pub gc_life_time: ReadableDuration,
    /// Interval at which the embedded PD advances the GC safe point, from 10 s to 10 years.
    pub gc_run_interval: ReadableDuration,
    /// Makes the embedded PD take back control of GC at startup from a client that has advanced the
    /// safe point. Otherwise that client stays in control, even if it never reconnects. Set it for
    /// one start, after the client is permanently gone.
    pub gc_reclaim: bool,
    /// Splits regions at keyspace boundaries, including those of the default keyspace, so a new
    /// cluster starts with 5 regions. Without it, the scans of some clients, which stop only at a
    /// region boundary, never end. Set it to `false` for programs that address one region in all
    /// requests.
    pub separate_keyspaces: bool,
    /// Limits of the embedded PD's etcd API.
    pub etcd: EmbeddedEtcdConfig,
}

impl Default for EmbeddedPdConfig {
    fn default() -> Self {
        EmbeddedPdConfig {
            name: String::new(),
            force_new_cluster: false,
            addr: "127.0.0.1:2379".to_owned(),
            advertise_addr: String::new(),
            peer_addr: "127.0.0.1:2380".to_owned(),
            advertise_peer_addr: String::new(),
            max_members: pd_group::MEMBERS,
            gc_life_time: ReadableDuration::minutes(10),
            gc_run_interval: ReadableDuration::minutes(5),
            gc_reclaim: false,
            separate_keyspaces: true,
            etcd: EmbeddedEtcdConfig::default(),
        }
    }
}

/// `[pd.embedded.etcd]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct EmbeddedEtcdConfig {
    /// Maximum total size of the live keys and values in the etcd store, all of which are held in
    /// memory, from 1 MiB to 8 GiB. A put beyond it is rejected with
    /// `etcdserver: mvcc: database space exceeded`. Raise it for an application that stores its
    /// data there. A put is also rejected once the keys and leases take a quarter of
    /// `memory-usage-limit`, each with about 300 bytes of overhead.
    pub quota_backend_bytes: ReadableSize,
    /// Maximum size of the overwritten and deleted values in the etcd store, from 1 MiB to 8 GiB.
    /// Beyond it the oldest are compacted, and a watch from an earlier revision is notified of the
    /// compaction. Raise it for watchers that stay disconnected for long. History is also compacted
    /// once it takes an eighth of `memory-usage-limit`.
    pub history_bytes: ReadableSize,
    /// Maximum number of etcd revisions to keep, from 1,000 to 10,000,000. Beyond it the oldest are
    /// compacted.
    pub history_revisions: usize,
    /// Maximum number of etcd leases, from 16 to 10,000,000. Further grants are rejected. Each
    /// client session or election holds one lease.
    pub max_leases: usize,
    /// Maximum number of operations in the compares and in each branch of an etcd transaction, from
    /// 8 to 10,000.
    pub max_txn_ops: usize,
    /// Maximum size of an etcd response, from 1 MiB to 1 GiB. A larger range request is rejected
    /// and must be paginated. Keep it at or below the size that clients accept.
    pub max_response_bytes: ReadableSize,
}

impl Default for EmbeddedEtcdConfig {
    fn default() -> Self {
        let limits = pd_etcd::EtcdLimits::default();
        EmbeddedEtcdConfig {
            quota_backend_bytes: ReadableSize(limits.live_bytes_max as u64),
            history_bytes: ReadableSize(limits.history_bytes_max as u64),
            history_revisions: limits.history_revisions_max,
            max_leases: limits.leases_max,
            max_txn_ops: limits.txn_operations_max,
            max_response_bytes: ReadableSize(limits.response_bytes_max as u64),
        }
    }
}

impl EmbeddedEtcdConfig {
    /// Converts these settings to the limits that `pd` uses.
    fn limits(&self) -> pd_etcd::EtcdLimits {
        let bytes = |size: ReadableSize| usize::try_from(size.0).unwrap_or(usize::MAX);
        pd_etcd::EtcdLimits {
            live_bytes_max: bytes(self.quota_backend_bytes),
            history_bytes_max: bytes(self.history_bytes),
            history_revisions_max: self.history_revisions,
            leases_max: self.max_leases,
            txn_operations_max: self.max_txn_ops,
            response_bytes_max: bytes(self.max_response_bytes),
            ..pd_etcd::EtcdLimits::default()
        }
    }

    fn validate(&self, problems: &mut Vec<Problem>) {
        for (field, value, least, most) in self.limits().problems() {
            let (key, is_size) = match field {
                "live_bytes_max" => ("quota-backend-bytes", true),
                "history_bytes_max" => ("history-bytes", true),
                "history_revisions_max" => ("history-revisions", false),
                "leases_max" => ("max-leases", false),
                "txn_operations_max" => ("max-txn-ops", false),
                _ => ("max-response-bytes", true),
            };
            let shown = |number: usize| {
                if is_size {
                    ReadableSize(number as u64).to_string()
                } else {
                    number.to_string()
                }
            };
            let allowed = format!("must be from {} to {}", shown(least), shown(most));
            let key = format!("pd.embedded.etcd.{key}");
            problems.push(Problem::new(&key, &shown(value), allowed));
        }
    }
}

impl Config {
    /// Returns the limits of the embedded PD's etcd store, which is held in memory. Larger data
    /// still opens, and can be read and deleted.
    pub fn etcd_limits(&self) -> pd_etcd::EtcdLimits {
        let memory_limit = self.memory_plan().limit;
        let share = |divisor: u64| usize::try_from(memory_limit / divisor).unwrap_or(usize::MAX);

        pd_etcd::EtcdLimits {
            live_memory_max: share(ETCD_LIVE_DIVISOR),
            history_memory_max: share(ETCD_HISTORY_DIVISOR),
            ..self.pd.embedded.etcd.limits()
        }
    }

    /// Returns the settings with which the embedded PD founds a cluster.
    pub fn initial_pd_settings(&self) -> pd_scheduler::FileSettings {
        self.pd_settings(&mut Vec::new(), &mut Vec::new())
    }

    /// Returns the valid keys of `[replication]` and `[schedule]`, and reports the others.
    pub(crate) fn pd_settings(
        &self,
        warnings: &mut Vec<String>,
        problems: &mut Vec<Problem>,
    ) -> pd_scheduler::FileSettings {
        let mut settings = pd_scheduler::FileSettings::default();
        for (section, table) in [
            ("replication", &self.replication),
            ("schedule", &self.schedule),
        ] {
            let (ignored, invalid) = settings.extend(section, table);
            warnings.extend(ignored);
            problems.extend(invalid.into_iter().map(|[key, value, allowed]| Problem {
                key,
                value,
                allowed,
            }));
        }
        settings
    }
}

impl PdConfig {
    /// Returns the name, if it has one, and the `host:port` of each entry of `initial-cluster`.
    pub fn initial_members(&self) -> impl Iterator<Item = (Option<&str>, &str)> {
        self.initial_cluster.iter().map(|entry| {
            let (name, url) = entry
                .split_once('=')
                .map_or((None, &**entry), |(name, url)| (Some(name), url));
            (
                name,
                url.split_once("://")
                    .map_or(url, |(_, plain)| plain)
                    .trim_end_matches('/'),
            )
        })
    }

    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        for endpoint in &self.endpoints {
            let plain = endpoint.strip_prefix("http://").unwrap_or(endpoint);
            address(problems, "pd.endpoints", plain, Empty::Rejected);
        }
        if !self.endpoints.is_empty() {
            if let Some(joined) = self.join.first() {
                let text = "either `pd.endpoints` or `pd.join` can be set";
                problems.push(Problem::new("pd.join", joined, text.to_owned()));
            }
            if let Some(listed) = self.initial_cluster.first() {
                let text = "either `pd.endpoints` or `pd.initial-cluster` can be set";
                problems.push(Problem::new("pd.initial-cluster", listed, text));
            }
            if self.embedded.force_new_cluster {
                let text = "needs an embedded PD; with `pd.endpoints`, pass it to pd-server";
                problems.push(Problem::new("pd.embedded.force-new-cluster", "true", text));
            }
            return;
        }
        for (_, listed) in self.initial_members() {
            address(problems, "pd.initial-cluster", listed, Empty::Rejected);
        }
        for joined in &self.join {
            let plain = joined.strip_prefix("http://").unwrap_or(joined);
            address(problems, "pd.join", plain, Empty::Rejected);
        }
        let embedded = &self.embedded;
        address(
            problems,
            "pd.embedded.addr",
            &embedded.addr,
            Empty::Rejected,
        );
        check_advertised(
            problems,
            "pd.embedded.advertise-addr",
            &embedded.advertise_addr,
            &embedded.addr,
        );
        let key = "pd.embedded.peer-addr";
        address(problems, key, &embedded.peer_addr, Empty::Rejected);
        let key = "pd.embedded.advertise-peer-addr";
        let advertised = &embedded.advertise_peer_addr;
        check_advertised(problems, key, advertised, &embedded.peer_addr);
        if !(1..=pd_group::MEMBERS_MAX).contains(&embedded.max_members) {
            let allowed = format!("must be from 1 to {}", pd_group::MEMBERS_MAX);
            let value = embedded.max_members.to_string();
            problems.push(Problem::new("pd.embedded.max-members", &value, allowed));
        }
        let (low, high) = (pd::GC_TIME_MIN, pd::GC_TIME_MAX);
        let key = "pd.embedded.gc-life-time";
        if !embedded.gc_life_time.0.is_zero() {
            duration_within(problems, key, &embedded.gc_life_time, low, high);
        }
        let key = "pd.embedded.gc-run-interval";
        duration_within(problems, key, &embedded.gc_run_interval, low, high);
        embedded.etcd.validate(problems);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_store_gets_at_most_its_share_of_the_memory_limit() {
        let mut config = Config::default();
        config.memory_usage_limit = ReadableSize::mb(512);
        config.pd.embedded.etcd.quota_backend_bytes = ReadableSize::mb(1024);
        config.pd.embedded.etcd.history_bytes = ReadableSize::mb(1024);

        let limits = config.etcd_limits();
        assert_eq!(limits.live_memory_max, 128 << 20);
        assert_eq!(limits.history_memory_max, 64 << 20);
    }

    #[test]
    fn every_limit_of_etcd_has_its_bounds() {
        let none = EmbeddedEtcdConfig {
            quota_backend_bytes: ReadableSize(0),
            history_bytes: ReadableSize::gb(9),
            history_revisions: 0,
            max_leases: 0,
            max_txn_ops: usize::MAX,
            max_response_bytes: ReadableSize(1),
        };
        let mut problems = Vec::new();
        none.validate(&mut problems);
        let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "pd.embedded.etcd.quota-backend-bytes = 0KiB: must be from 1MiB to 8GiB",
                "pd.embedded.etcd.history-bytes = 9GiB: must be from 1MiB to 8GiB",
                "pd.embedded.etcd.history-revisions = 0: must be from 1000 to 10000000",
                "pd.embedded.etcd.max-leases = 0: must be from 16 to 10000000",
                "pd.embedded.etcd.max-txn-ops = 18446744073709551615: must be from 8 to 10000",
                "pd.embedded.etcd.max-response-bytes = 1B: must be from 1MiB to 1GiB",
            ]
        );
        let mut problems = Vec::new();
        EmbeddedEtcdConfig::default().validate(&mut problems);
        assert_eq!(problems, []);
    }
}
