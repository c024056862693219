//! The list of all HTTP routes, from which the router and the documentation are generated.

use access::internal::{HttpRule, Need, Role};
use axum::routing::{MethodRouter, delete, get, patch, post, put};

use super::{
    Http, admin, cluster, config, dashboard, evictions, gc, hotspot, keyspaces, metrics, operators,
    policy, recovery, region_actions, region_labels, region_lists, regions, rules, schedule,
    schedulers, service_middleware, store_settings, stores,
};
use crate::markers::Marker;

/// An HTTP route and its description.
pub struct HttpRoute {
    /// The path, in which `{name}` matches one segment.
    pub path: &'static str,
    /// The HTTP methods, for documentation.
    pub methods: &'static str,
    /// A description, for documentation.
    pub about: &'static str,
    /// The roles that may use it.
    pub(super) rule: HttpRule,
    pub(super) handler: fn() -> MethodRouter<Http>,
}

const fn route(
    path: &'static str,
    methods: &'static str,
    rule: HttpRule,
    about: &'static str,
    handler: fn() -> MethodRouter<Http>,
) -> HttpRoute {
    HttpRoute {
        path,
        methods,
        about,
        rule,
        handler,
    }
}

const ANY: HttpRule = HttpRule::ANY;
const MONITOR: HttpRule = HttpRule::MONITOR;
const TOOLS: HttpRule = HttpRule::TOOLS;
const ADMIN: HttpRule = HttpRule::ADMIN;
/// TiCDC labels the regions of TiDB's schema at its start.
const LABELS: HttpRule = HttpRule {
    change: Need::OnAllKeys(&[Role::Feed]),
    ..TOOLS
};

/// Every HTTP route that PD serves.
pub const ROUTES: &[HttpRoute] = &[
    route("/metrics", "GET", MONITOR, "Prometheus metrics", || {
        get(metrics)
    }),
    route(
        "/dashboard",
        "GET",
        MONITOR,
        "redirects to the web dashboard",
        || get(dashboard::redirect),
    ),
    route("/dashboard/", "GET", MONITOR, "the web dashboard", || {
        get(dashboard::page)
    }),
    route(
        "/dashboard/{asset}",
        "GET",
        MONITOR,
        "the dashboard's script, style sheet and data",
        || get(dashboard::asset),
    ),
    route("/health", "GET", ANY, "health, in etcd's format", || {
        get(cluster::etcd_health)
    }),
    route("/ping", "GET", ANY, "liveness probe; empty body", || {
        get(cluster::ping)
    }),
    route("/pd/health", "GET", ANY, "as `/pd/api/v1/health`", || {
        get(cluster::health)
    }),
    route("/pd/ping", "GET", ANY, "liveness probe; empty body", || {
        get(cluster::ping)
    }),
    route("/pd/api/v1/version", "GET", ANY, "the version", || {
        get(cluster::version)
    }),
    route(
        "/pd/api/v1/status",
        "GET",
        ANY,
        "version, revision, start",
        || get(cluster::status),
    ),
    route(
        "/pd/api/v1/ping",
        "GET",
        ANY,
        "liveness probe; empty body",
        || get(cluster::ping),
    ),
    route(
        "/pd/api/v1/health",
        "GET",
        ANY,
        "health of each member",
        || get(cluster::health),
    ),
    route(
        "/pd/api/v1/members",
        "GET",
        ANY,
        "members and leaders",
        || get(cluster::members),
    ),
    route(
        "/pd/api/v1/members/name/{name}",
        "POST, DELETE",
        ADMIN,
        "sets a member's `leader-priority`; removes a member by name",
        || post(cluster::set_priority).delete(cluster::remove_by_name),
    ),
    route(
        "/pd/api/v1/members/id/{member_id}",
        "DELETE",
        ADMIN,
        "removes a member by id",
        || delete(cluster::remove_by_id),
    ),
    route("/pd/api/v1/leader", "GET", ANY, "the leader", || {
        get(cluster::leader)
    }),
    route(
        "/pd/api/v1/leader/resign",
        "POST",
        ADMIN,
        "transfers leadership to another member",
        || post(cluster::resign),
    ),
    route(
        "/pd/api/v1/leader/transfer/{name}",
        "POST",
        ADMIN,
        "transfers leadership to the named member",
        || post(cluster::transfer),
    ),
    route(
        "/pd/api/v1/cluster",
        "GET",
        ANY,
        "cluster id and replica count",
        || get(cluster::cluster),
    ),
    route(
        "/pd/api/v1/cluster/status",
        "GET",
        ANY,
        "whether the cluster is bootstrapped, and when",
        || get(cluster::cluster_status),
    ),
    route(
        "/pd/api/v1/cluster/health",
        "GET",
        TOOLS,
        "probes all stores and members; the verdict of `tikv-ctl status`",
        || get(cluster::verdict),
    ),
    route(
        "/pd/api/v1/replication_mode/status",
        "GET",
        ANY,
        "the replication mode: majority",
        || get(cluster::replication_status),
    ),
    route(
        "/pd/api/v1/min-resolved-ts",
        "GET",
        ANY,
        "min resolved ts; `scope` is `cluster` or store ids",
        || get(cluster::min_resolved_ts),
    ),
    route(
        "/pd/api/v1/min-resolved-ts/{store_id}",
        "GET",
        ANY,
        "min resolved ts of one store",
        || get(cluster::min_resolved_ts_of),
    ),
    route(
        "/pd/api/v1/stores",
        "GET",
        TOOLS,
        "stores; `state` selects",
        || get(stores::all),
    ),
    route(
        "/pd/api/v1/stores/check",
        "GET",
        TOOLS,
        "stores by the name of their `state`",
        || get(stores::by_state),
    ),
    route(
        "/pd/api/v1/stores/remove-tombstone",
        "DELETE",
        ADMIN,
        "purges the tombstone stores",
        || delete(stores::purge_tombstones),
    ),
    route(
        "/pd/api/v1/stores/progress",
        "GET",
        TOOLS,
        "progress of a decommission, by `id` or `action=removing`",
        || get(stores::progress),
    ),
    route(
        "/pd/api/v1/stores/limit",
        "GET, POST",
        TOOLS,
        "store limits: peers added and removed per minute",
        || get(store_settings::limits).post(store_settings::set_limits),
    ),
    route(
        "/pd/api/v1/store/{id}",
        "GET, DELETE",
        TOOLS,
        "one store; removes one, after its regions have moved away; `force=true` declares its data lost",
        || get(stores::one).delete(stores::remove),
    ),
    route(
        "/pd/api/v1/store/{id}/label",
        "POST, DELETE",
        ADMIN,
        "adds labels to a store, or with `force=true` replaces them; deletes one",
        || post(stores::set_labels).delete(stores::delete_label),
    ),
    route(
        "/pd/api/v1/store/{id}/weight",
        "POST",
        ADMIN,
        "sets a store's leader and region weight",
        || post(store_settings::set_weight),
    ),
    route(
        "/pd/api/v1/store/{id}/limit",
        "POST",
        ADMIN,
        "sets a store's limit: peers added and removed per minute",
        || post(store_settings::set_limit),
    ),
    route(
        "/pd/api/v1/store/{id}/state",
        "POST",
        ADMIN,
        "`state=Offline` removes a store after its regions have moved away, `Up` cancels the removal",
        || post(stores::set_state),
    ),
    route(
        "/pd/api/v1/labels",
        "GET",
        TOOLS,
        "the labels of all stores",
        || get(stores::labels),
    ),
    route(
        "/pd/api/v1/labels/stores",
        "GET",
        TOOLS,
        "stores with the label `name` and `value`",
        || get(stores::by_label),
    ),
    route("/pd/api/v1/regions", "GET", TOOLS, "all regions", || {
        get(regions::all)
    }),
    route(
        "/pd/api/v1/regions/count",
        "GET",
        TOOLS,
        "how many regions there are",
        || get(regions::count),
    ),
    route(
        "/pd/api/v1/regions/key",
        "GET",
        TOOLS,
        "regions from `key` to `end_key`, at most `limit`",
        || get(regions::from_key),
    ),
    route(
        "/pd/api/v1/regions/store/{id}",
        "GET",
        TOOLS,
        "regions with a peer on a store",
        || get(regions::of_store),
    ),
    route(
        "/pd/api/v1/regions/check/{what}",
        "GET",
        TOOLS,
        "regions that fail a check, such as `down-peer`",
        || get(region_lists::check),
    ),
    route(
        "/pd/api/v1/regions/sibling/{id}",
        "GET",
        TOOLS,
        "the neighbours of a region",
        || get(region_lists::siblings),
    ),
    route(
        "/pd/api/v1/regions/range-holes",
        "GET",
        TOOLS,
        "key ranges without a region",
        || get(region_actions::range_holes),
    ),
    route(
        "/pd/api/v1/regions/replicated",
        "GET",
        TOOLS,
        "whether the regions from `startKey` to `endKey` meet their placement rules",
        || get(region_actions::replicated),
    ),
    route(
        "/pd/api/v1/regions/split",
        "POST",
        ADMIN,
        "splits regions at `split_keys`",
        || post(region_actions::split),
    ),
    route(
        "/pd/api/v1/regions/scatter",
        "POST",
        ADMIN,
        "scatters the regions of a key range, or `regions_id`",
        || post(region_actions::scatter),
    ),
    route(
        "/pd/api/v1/regions/{order}",
        "GET",
        TOOLS,
        "regions with the most of `size`, `keys`, `writeflow` and so on, at most `limit`",
        || get(region_lists::top),
    ),
    route(
        "/pd/api/v1/region/id/{id}",
        "GET",
        TOOLS,
        "one region; `null` when there is none",
        || get(regions::by_id),
    ),
    route(
        "/pd/api/v1/region/key/{key}",
        "GET",
        TOOLS,
        "the region of a key; `format=hex`",
        || get(regions::by_key),
    ),
    route(
        "/pd/api/v1/stats/region",
        "GET",
        TOOLS,
        "region statistics for a key range",
        || get(regions::stats),
    ),
    route(
        "/pd/api/v1/config",
        "GET, POST",
        TOOLS,
        "all settings; `ttlSecond` makes a change temporary",
        || get(config::all).post(config::set),
    ),
    route(
        "/pd/api/v1/config/default",
        "GET",
        TOOLS,
        "the default settings",
        || get(config::defaults),
    ),
    route(
        "/pd/api/v1/config/cluster-version",
        "GET, POST",
        TOOLS,
        "the cluster version",
        || get(config::cluster_version).post(config::set_cluster_version),
    ),
    route(
        "/pd/api/v1/config/replication-mode",
        "GET",
        TOOLS,
        "the replication mode: majority",
        || get(config::replication_mode),
    ),
    route(
        "/pd/api/v1/config/label-property",
        "GET, POST",
        TOOLS,
        "`reject-leader`: the labels of stores that get no leaders",
        || get(schedulers::label_properties).post(schedulers::set_label_property),
    ),
    route(
        "/pd/api/v1/config/region-label/rules",
        "GET, PATCH",
        LABELS,
        "region label rules; sets and deletes rules",
        || get(region_labels::all).patch(region_labels::patch),
    ),
    route(
        "/pd/api/v1/config/region-label/rules/ids",
        "GET",
        LABELS,
        "the rules of some ids",
        || get(region_labels::some),
    ),
    route(
        "/pd/api/v1/config/region-label/rule",
        "POST",
        LABELS,
        "stores a rule",
        || post(region_labels::set),
    ),
    route(
        "/pd/api/v1/config/region-label/rule/{id}",
        "GET, DELETE",
        LABELS,
        "one rule",
        || get(region_labels::one).delete(region_labels::remove),
    ),
    route(
        "/pd/api/v1/config/pd-server",
        "GET",
        TOOLS,
        "PD server settings; only `key-type` has an effect",
        || get(config::pd_server),
    ),
    route(
        "/pd/api/v1/config/schedule",
        "GET, POST",
        TOOLS,
        "scheduling settings; unsupported ones are stored but have no effect",
        || get(config::schedule).post(config::set_schedule),
    ),
    route(
        "/pd/api/v1/config/replicate",
        "GET, POST",
        TOOLS,
        "replication settings; unsupported ones are stored but have no effect",
        || get(config::replication).post(config::set_replication),
    ),
    route(
        "/pd/api/v1/config/rules",
        "GET, POST",
        TOOLS,
        "all placement rules; sets some",
        || get(rules::all).post(rules::set_all),
    ),
    route(
        "/pd/api/v1/config/rules/{*rest}",
        "GET, POST",
        TOOLS,
        "the rules of `group/ID`, `key/HEX` or `region/ID`; `region/ID/detail` assigns its peers to them; `batch` adds and deletes rules",
        || get(rules::some).post(rules::batch),
    ),
    route(
        "/pd/api/v1/config/rule",
        "POST",
        ADMIN,
        "sets a rule",
        || post(rules::set_one),
    ),
    route(
        "/pd/api/v1/config/rule/{*rest}",
        "GET, DELETE",
        TOOLS,
        "the rule `GROUP/ID`",
        || get(rules::one).delete(rules::delete),
    ),
    route(
        "/pd/api/v1/config/rule_groups",
        "GET",
        TOOLS,
        "the index and `override` of each rule group",
        || get(rules::groups),
    ),
    route(
        "/pd/api/v1/config/rule_group",
        "POST",
        ADMIN,
        "sets them for one group",
        || post(rules::set_group),
    ),
    route(
        "/pd/api/v1/config/rule_group/{id}",
        "GET, DELETE",
        TOOLS,
        "those of one group; resets them",
        || get(rules::group).delete(rules::delete_group),
    ),
    route(
        "/pd/api/v1/config/placement-rule",
        "GET, POST",
        TOOLS,
        "all groups with their rules, as bundles; replaces all, or with `partial` those given",
        || get(rules::bundles).post(rules::set_bundles),
    ),
    route(
        "/pd/api/v1/config/placement-rule/{*rest}",
        "GET, POST, DELETE",
        TOOLS,
        "the bundle of one group",
        || {
            get(rules::bundle)
                .post(rules::set_bundle)
                .delete(rules::delete_bundle)
        },
    ),
    route(
        "/pd/api/v1/gc/safepoint",
        "GET",
        TOOLS,
        "GC and service safe points",
        || get(gc::all),
    ),
    route(
        "/pd/api/v1/gc/safepoint/{service_id}",
        "DELETE",
        ADMIN,
        "deletes a service safe point",
        || delete(gc::release),
    ),
    route(
        "/pd/api/v1/gc/collector",
        "DELETE",
        ADMIN,
        "takes garbage collection back from a client",
        || delete(gc::reclaim),
    ),
    route(
        "/pd/api/v1/schedulers",
        "GET, POST",
        TOOLS,
        "the schedulers, by `status`; adds one. `evict-leader-scheduler` takes `ttlSecond`",
        || get(schedulers::list).post(schedulers::add),
    ),
    route(
        "/pd/api/v1/scheduler-config/evict-leader-scheduler/list",
        "GET",
        TOOLS,
        "the stores whose leaders are evicted, and until when",
        || get(evictions::list),
    ),
    route(
        "/pd/api/v1/scheduler-config/evict-leader-scheduler/config",
        "POST",
        ADMIN,
        "evicts all leaders from another store",
        || post(evictions::configure),
    ),
    route(
        "/pd/api/v1/scheduler-config/evict-leader-scheduler/delete/{store_id}",
        "DELETE",
        ADMIN,
        "ends the leader eviction of a store",
        || delete(evictions::release),
    ),
    route(
        "/pd/api/v1/scheduler-config/grant-leader-scheduler/list",
        "GET",
        TOOLS,
        "the stores that get all leaders",
        || get(schedulers::granted),
    ),
    route(
        "/pd/api/v1/scheduler-config/grant-leader-scheduler/config",
        "POST",
        ADMIN,
        "adds a store to them",
        || post(schedulers::grant),
    ),
    route(
        "/pd/api/v1/scheduler-config/grant-leader-scheduler/delete/{store_id}",
        "DELETE",
        ADMIN,
        "removes a store from them",
        || delete(schedulers::revoke),
    ),
    route(
        "/pd/api/v1/scheduler-config/{*rest}",
        "GET, POST",
        TOOLS,
        "rejected: schedulers have no other settings",
        || get(schedulers::no_settings).post(schedulers::no_settings),
    ),
    route(
        "/pd/api/v1/schedulers/{name}",
        "POST, DELETE",
        ADMIN,
        "pauses a scheduler, or `all`, for `delay` seconds; removes one or `all`, or with `-` and a store id appended, one of its stores",
        || post(schedulers::pause).delete(schedulers::remove),
    ),
    route(
        "/pd/api/v1/operators",
        "GET, POST",
        TOOLS,
        "running operators; creates one, such as `transfer-leader`",
        || get(operators::all).post(operators::create),
    ),
    route(
        "/pd/api/v1/operators/records",
        "GET",
        TOOLS,
        "operators that have ended in the last 10 minutes",
        || get(operators::records),
    ),
    route(
        "/pd/api/v1/operators/{region_id}",
        "GET, DELETE",
        TOOLS,
        "the operator of a region; cancels it",
        || get(operators::one).delete(operators::cancel),
    ),
    route(
        "/pd/api/v1/checker/{name}",
        "GET, POST",
        TOOLS,
        "whether a checker is paused; `delay` pauses",
        || get(schedule::checker).post(schedule::pause_checker),
    ),
    route(
        "/pd/api/v1/hotspot/regions/read",
        "GET",
        MONITOR,
        "the regions with many reads, by store; `store_id` selects",
        || get(hotspot::read),
    ),
    route(
        "/pd/api/v1/hotspot/regions/write",
        "GET",
        MONITOR,
        "the regions with many writes, by store; `store_id` selects",
        || get(hotspot::write),
    ),
    route(
        "/pd/api/v1/hotspot/regions/history",
        "GET",
        MONITOR,
        "the hot regions of the last 15 minutes; the body selects",
        || get(hotspot::history),
    ),
    route(
        "/pd/api/v1/hotspot/stores",
        "GET",
        MONITOR,
        "the read and write rates of each store",
        || get(hotspot::stores),
    ),
    route(
        "/pd/api/v1/service-middleware/config",
        "GET, POST",
        TOOLS,
        "audit and rate limit switches; stored but without effect",
        || get(service_middleware::all).post(service_middleware::set),
    ),
    route(
        "/pd/api/v1/admin/log",
        "POST",
        ADMIN,
        "sets the log level, unless PD is embedded",
        || post(config::set_log_level),
    ),
    route(
        "/pd/api/v1/admin/cluster/markers/snapshot-recovering",
        "GET, POST, DELETE",
        TOOLS,
        "marker of a running restore from volume snapshots",
        || admin::marker(Marker::SnapshotRecovering),
    ),
    route(
        "/pd/api/v1/admin/cluster/markers/pitr-restore-mode",
        "GET, POST, DELETE",
        TOOLS,
        "marker of a running point-in-time restore",
        || admin::marker(Marker::PitrRestoreMode),
    ),
    route(
        "/pd/api/v1/admin/cache/region/{id}",
        "DELETE",
        ADMIN,
        "forgets a region until its next heartbeat",
        || delete(region_actions::forget),
    ),
    route(
        "/pd/api/v1/admin/unsafe/remove-failed-stores",
        "POST",
        ADMIN,
        "starts an unsafe recovery from the loss of `stores`; `dry-run` only assesses it",
        || post(recovery::remove_failed_stores),
    ),
    route(
        "/pd/api/v1/admin/unsafe/remove-failed-stores/show",
        "GET",
        TOOLS,
        "the progress of the unsafe recovery",
        || get(recovery::show),
    ),
    route(
        "/pd/api/v1/admin/unsafe/remove-failed-stores/abort",
        "POST",
        ADMIN,
        "aborts the unsafe recovery",
        || post(recovery::abort),
    ),
    route(
        "/pd/api/v1/admin/reset-ts",
        "POST",
        ADMIN,
        "advances the TSO",
        || post(admin::reset_ts),
    ),
    route(
        "/pd/api/v1/admin/base-alloc-id",
        "POST",
        ADMIN,
        "advances the id allocator",
        || post(admin::raise_ids),
    ),
    route(
        "/pd/api/v1/access",
        "GET",
        ADMIN,
        "the access policy, and the servers that lack it",
        || get(policy::show),
    ),
    route(
        "/pd/api/v1/access/grant",
        "POST",
        ADMIN,
        "grants `role` to `name`, on all keys or on a `keyspace` or `prefix`",
        || post(policy::grant),
    ),
    route(
        "/pd/api/v1/access/revoke",
        "POST",
        ADMIN,
        "revokes the grants of `name` that match the other fields",
        || post(policy::revoke),
    ),
    route(
        "/pd/api/v1/access/mode",
        "POST",
        ADMIN,
        "sets `mode` to `off`, `audit` or `enforce`",
        || post(policy::set_mode),
    ),
    route(
        "/pd/api/v2/ready",
        "GET",
        ANY,
        "200 once the PD leader has loaded the regions",
        || get(cluster::ready),
    ),
    route(
        "/pd/api/v2/keyspaces",
        "GET, POST",
        TOOLS,
        "lists keyspaces by page; creates one",
        || get(keyspaces::page).post(keyspaces::create),
    ),
    route(
        "/pd/api/v2/keyspaces/{name}",
        "GET",
        ANY,
        "one keyspace",
        || get(keyspaces::by_name),
    ),
    route(
        "/pd/api/v2/keyspaces/id/{id}",
        "GET",
        ANY,
        "one keyspace",
        || get(keyspaces::by_id),
    ),
    route(
        "/pd/api/v2/keyspaces/{name}/config",
        "PATCH",
        ADMIN,
        "changes entries; `null` removes",
        || patch(keyspaces::configure),
    ),
    route(
        "/pd/api/v2/keyspaces/{name}/state",
        "PUT",
        ADMIN,
        "sets the state of a keyspace",
        || put(keyspaces::set_state),
    ),
];
