//! The list of all HTTP routes, from which the router and the documentation are generated.

use axum::routing::{MethodRouter, delete, get, patch, post, put};

use super::{
    Http, admin, cluster, config, dashboard, evictions, gc, hotspot, keyspaces, metrics, operators,
    recovery, region_actions, region_labels, region_lists, regions, rules, schedule, schedulers,
    service_middleware, store_settings, stores,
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
    pub(super) handler: fn() -> MethodRouter<Http>,
}

const fn route(
    path: &'static str,
    methods: &'static str,
    about: &'static str,
    handler: fn() -> MethodRouter<Http>,
) -> HttpRoute {
    HttpRoute {
        path,
        methods,
        about,
        handler,
    }
}

/// Every HTTP route that PD serves.
pub const ROUTES: &[HttpRoute] = &[
    route("/metrics", "GET", "Prometheus metrics", || get(metrics)),
    route(
        "/dashboard",
        "GET",
        "redirects to the web dashboard",
        || get(dashboard::redirect),
    ),
    route("/dashboard/", "GET", "the web dashboard", || {
        get(dashboard::page)
    }),
    route(
        "/dashboard/{asset}",
        "GET",
        "the dashboard's script, style sheet and data",
        || get(dashboard::asset),
    ),
    route("/health", "GET", "health, in etcd's format", || {
        get(cluster::etcd_health)
    }),
    route("/ping", "GET", "liveness probe; empty body", || {
        get(cluster::ping)
    }),
    route("/pd/health", "GET", "as `/pd/api/v1/health`", || {
        get(cluster::health)
    }),
    route("/pd/ping", "GET", "liveness probe; empty body", || {
        get(cluster::ping)
    }),
    route("/pd/api/v1/version", "GET", "the version", || {
        get(cluster::version)
    }),
    route(
        "/pd/api/v1/status",
        "GET",
        "version, revision, start",
        || get(cluster::status),
    ),
    route(
        "/pd/api/v1/ping",
        "GET",
        "liveness probe; empty body",
        || get(cluster::ping),
    ),
    route("/pd/api/v1/health", "GET", "health of each member", || {
        get(cluster::health)
    }),
    route("/pd/api/v1/members", "GET", "members and leaders", || {
        get(cluster::members)
    }),
    route(
        "/pd/api/v1/members/name/{name}",
        "POST, DELETE",
        "sets a member's `leader-priority`; removes a member by name",
        || post(cluster::set_priority).delete(cluster::remove_by_name),
    ),
    route(
        "/pd/api/v1/members/id/{member_id}",
        "DELETE",
        "removes a member by id",
        || delete(cluster::remove_by_id),
    ),
    route("/pd/api/v1/leader", "GET", "the leader", || {
        get(cluster::leader)
    }),
    route(
        "/pd/api/v1/leader/resign",
        "POST",
        "transfers leadership to another member",
        || post(cluster::resign),
    ),
    route(
        "/pd/api/v1/leader/transfer/{name}",
        "POST",
        "transfers leadership to the named member",
        || post(cluster::transfer),
    ),
    route(
        "/pd/api/v1/cluster",
        "GET",
        "cluster id and replica count",
        || get(cluster::cluster),
    ),
    route(
        "/pd/api/v1/cluster/status",
        "GET",
        "whether the cluster is bootstrapped, and when",
        || get(cluster::cluster_status),
    ),
    route(
        "/pd/api/v1/cluster/health",
        "GET",
        "probes all stores and members; the verdict of `tikv-ctl status`",
        || get(cluster::verdict),
    ),
    route(
        "/pd/api/v1/replication_mode/status",
        "GET",
        "the replication mode: majority",
        || get(cluster::replication_status),
    ),
    route(
        "/pd/api/v1/min-resolved-ts",
        "GET",
        "min resolved ts; `scope` is `cluster` or store ids",
        || get(cluster::min_resolved_ts),
    ),
    route(
        "/pd/api/v1/min-resolved-ts/{store_id}",
        "GET",
        "min resolved ts of one store",
        || get(cluster::min_resolved_ts_of),
    ),
    route(
        "/pd/api/v1/stores",
        "GET",
        "stores; `state` selects",
        || get(stores::all),
    ),
    route(
        "/pd/api/v1/stores/check",
        "GET",
        "stores by the name of their `state`",
        || get(stores::by_state),
    ),
    route(
        "/pd/api/v1/stores/remove-tombstone",
        "DELETE",
        "purges the tombstone stores",
        || delete(stores::purge_tombstones),
    ),
    route(
        "/pd/api/v1/stores/progress",
        "GET",
        "progress of a decommission, by `id` or `action=removing`",
        || get(stores::progress),
    ),
    route(
        "/pd/api/v1/stores/limit",
        "GET, POST",
        "store limits: peers added and removed per minute",
        || get(store_settings::limits).post(store_settings::set_limits),
    ),
    route(
        "/pd/api/v1/store/{id}",
        "GET, DELETE",
        "one store; removes one, after its regions have moved away; `force=true` declares its data lost",
        || get(stores::one).delete(stores::remove),
    ),
    route(
        "/pd/api/v1/store/{id}/label",
        "POST, DELETE",
        "adds labels to a store, or with `force=true` replaces them; deletes one",
        || post(stores::set_labels).delete(stores::delete_label),
    ),
    route(
        "/pd/api/v1/store/{id}/weight",
        "POST",
        "sets a store's leader and region weight",
        || post(store_settings::set_weight),
    ),
    route(
        "/pd/api/v1/store/{id}/limit",
        "POST",
        "sets a store's limit: peers added and removed per minute",
        || post(store_settings::set_limit),
    ),
    route(
        "/pd/api/v1/store/{id}/state",
        "POST",
        "`state=Offline` removes a store after its regions have moved away, `Up` cancels the removal",
        || post(stores::set_state),
    ),
    route(
        "/pd/api/v1/labels",
        "GET",
        "the labels of all stores",
        || get(stores::labels),
    ),
    route(
        "/pd/api/v1/labels/stores",
        "GET",
        "stores with the label `name` and `value`",
        || get(stores::by_label),
    ),
    route("/pd/api/v1/regions", "GET", "all regions", || {
        get(regions::all)
    }),
    route(
        "/pd/api/v1/regions/count",
        "GET",
        "how many regions there are",
        || get(regions::count),
    ),
    route(
        "/pd/api/v1/regions/key",
        "GET",
        "regions from `key` to `end_key`, at most `limit`",
        || get(regions::from_key),
    ),
    route(
        "/pd/api/v1/regions/store/{id}",
        "GET",
        "regions with a peer on a store",
        || get(regions::of_store),
    ),
    route(
        "/pd/api/v1/regions/check/{what}",
        "GET",
        "regions that fail a check, such as `down-peer`",
        || get(region_lists::check),
    ),
    route(
        "/pd/api/v1/regions/sibling/{id}",
        "GET",
        "the neighbours of a region",
        || get(region_lists::siblings),
    ),
    route(
        "/pd/api/v1/regions/range-holes",
        "GET",
        "key ranges without a region",
        || get(region_actions::range_holes),
    ),
    route(
        "/pd/api/v1/regions/replicated",
        "GET",
        "whether the regions from `startKey` to `endKey` meet their placement rules",
        || get(region_actions::replicated),
    ),
    route(
        "/pd/api/v1/regions/split",
        "POST",
        "splits regions at `split_keys`",
        || post(region_actions::split),
    ),
    route(
        "/pd/api/v1/regions/scatter",
        "POST",
        "scatters the regions of a key range, or `regions_id`",
        || post(region_actions::scatter),
    ),
    route(
        "/pd/api/v1/regions/{order}",
        "GET",
        "regions with the most of `size`, `keys`, `writeflow` and so on, at most `limit`",
        || get(region_lists::top),
    ),
    route(
        "/pd/api/v1/region/id/{id}",
        "GET",
        "one region; `null` when there is none",
        || get(regions::by_id),
    ),
    route(
        "/pd/api/v1/region/key/{key}",
        "GET",
        "the region of a key; `format=hex`",
        || get(regions::by_key),
    ),
    route(
        "/pd/api/v1/stats/region",
        "GET",
        "region statistics for a key range",
        || get(regions::stats),
    ),
    route(
        "/pd/api/v1/config",
        "GET, POST",
        "all settings; `ttlSecond` makes a change temporary",
        || get(config::all).post(config::set),
    ),
    route(
        "/pd/api/v1/config/default",
        "GET",
        "the default settings",
        || get(config::defaults),
    ),
    route(
        "/pd/api/v1/config/cluster-version",
        "GET, POST",
        "the cluster version",
        || get(config::cluster_version).post(config::set_cluster_version),
    ),
    route(
        "/pd/api/v1/config/replication-mode",
        "GET",
        "the replication mode: majority",
        || get(config::replication_mode),
    ),
    route(
        "/pd/api/v1/config/label-property",
        "GET, POST",
        "`reject-leader`: the labels of stores that get no leaders",
        || get(schedulers::label_properties).post(schedulers::set_label_property),
    ),
    route(
        "/pd/api/v1/config/region-label/rules",
        "GET, PATCH",
        "region label rules; sets and deletes rules",
        || get(region_labels::all).patch(region_labels::patch),
    ),
    route(
        "/pd/api/v1/config/region-label/rules/ids",
        "GET",
        "the rules of some ids",
        || get(region_labels::some),
    ),
    route(
        "/pd/api/v1/config/region-label/rule",
        "POST",
        "stores a rule",
        || post(region_labels::set),
    ),
    route(
        "/pd/api/v1/config/region-label/rule/{id}",
        "GET, DELETE",
        "one rule",
        || get(region_labels::one).delete(region_labels::remove),
    ),
    route(
        "/pd/api/v1/config/pd-server",
        "GET",
        "PD server settings; only `key-type` has an effect",
        || get(config::pd_server),
    ),
    route(
        "/pd/api/v1/config/schedule",
        "GET, POST",
        "scheduling settings; unsupported ones are stored but have no effect",
        || get(config::schedule).post(config::set_schedule),
    ),
    route(
        "/pd/api/v1/config/replicate",
        "GET, POST",
        "replication settings; unsupported ones are stored but have no effect",
        || get(config::replication).post(config::set_replication),
    ),
    route(
        "/pd/api/v1/config/rules",
        "GET, POST",
        "all placement rules; sets some",
        || get(rules::all).post(rules::set_all),
    ),
    route(
        "/pd/api/v1/config/rules/{*rest}",
        "GET, POST",
        "the rules of `group/ID`, `key/HEX` or `region/ID`; `region/ID/detail` assigns its peers to them; `batch` adds and deletes rules",
        || get(rules::some).post(rules::batch),
    ),
    route("/pd/api/v1/config/rule", "POST", "sets a rule", || {
        post(rules::set_one)
    }),
    route(
        "/pd/api/v1/config/rule/{*rest}",
        "GET, DELETE",
        "the rule `GROUP/ID`",
        || get(rules::one).delete(rules::delete),
    ),
    route(
        "/pd/api/v1/config/rule_groups",
        "GET",
        "the index and `override` of each rule group",
        || get(rules::groups),
    ),
    route(
        "/pd/api/v1/config/rule_group",
        "POST",
        "sets them for one group",
        || post(rules::set_group),
    ),
    route(
        "/pd/api/v1/config/rule_group/{id}",
        "GET, DELETE",
        "those of one group; resets them",
        || get(rules::group).delete(rules::delete_group),
    ),
    route(
        "/pd/api/v1/config/placement-rule",
        "GET, POST",
        "all groups with their rules, as bundles; replaces all, or with `partial` those given",
        || get(rules::bundles).post(rules::set_bundles),
    ),
    route(
        "/pd/api/v1/config/placement-rule/{*rest}",
        "GET, POST, DELETE",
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
        "GC and service safe points",
        || get(gc::all),
    ),
    route(
        "/pd/api/v1/gc/safepoint/{service_id}",
        "DELETE",
        "deletes a service safe point",
        || delete(gc::release),
    ),
    route(
        "/pd/api/v1/gc/collector",
        "DELETE",
        "takes garbage collection back from a client",
        || delete(gc::reclaim),
    ),
    route(
        "/pd/api/v1/schedulers",
        "GET, POST",
        "the schedulers, by `status`; adds one. `evict-leader-scheduler` takes `ttlSecond`",
        || get(schedulers::list).post(schedulers::add),
    ),
    route(
        "/pd/api/v1/scheduler-config/evict-leader-scheduler/list",
        "GET",
        "the stores whose leaders are evicted, and until when",
        || get(evictions::list),
    ),
    route(
        "/pd/api/v1/scheduler-config/evict-leader-scheduler/config",
        "POST",
        "evicts all leaders from another store",
        || post(evictions::configure),
    ),
    route(
        "/pd/api/v1/scheduler-config/evict-leader-scheduler/delete/{store_id}",
        "DELETE",
        "ends the leader eviction of a store",
        || delete(evictions::release),
    ),
    route(
        "/pd/api/v1/scheduler-config/grant-leader-scheduler/list",
        "GET",
        "the stores that get all leaders",
        || get(schedulers::granted),
    ),
    route(
        "/pd/api/v1/scheduler-config/grant-leader-scheduler/config",
        "POST",
        "adds a store to them",
        || post(schedulers::grant),
    ),
    route(
        "/pd/api/v1/scheduler-config/grant-leader-scheduler/delete/{store_id}",
        "DELETE",
        "removes a store from them",
        || delete(schedulers::revoke),
    ),
    route(
        "/pd/api/v1/scheduler-config/{*rest}",
        "GET, POST",
        "rejected: schedulers have no other settings",
        || get(schedulers::no_settings).post(schedulers::no_settings),
    ),
    route(
        "/pd/api/v1/schedulers/{name}",
        "POST, DELETE",
        "pauses a scheduler, or `all`, for `delay` seconds; removes one or `all`, or with `-` and a store id appended, one of its stores",
        || post(schedulers::pause).delete(schedulers::remove),
    ),
    route(
        "/pd/api/v1/operators",
        "GET, POST",
        "running operators; creates one, such as `transfer-leader`",
        || get(operators::all).post(operators::create),
    ),
    route(
        "/pd/api/v1/operators/records",
        "GET",
        "operators that have ended in the last 10 minutes",
        || get(operators::records),
    ),
    route(
        "/pd/api/v1/operators/{region_id}",
        "GET, DELETE",
        "the operator of a region; cancels it",
        || get(operators::one).delete(operators::cancel),
    ),
    route(
        "/pd/api/v1/checker/{name}",
        "GET, POST",
        "whether a checker is paused; `delay` pauses",
        || get(schedule::checker).post(schedule::pause_checker),
    ),
    route(
        "/pd/api/v1/hotspot/regions/read",
        "GET",
        "the regions with many reads, by store; `store_id` selects",
        || get(hotspot::read),
    ),
    route(
        "/pd/api/v1/hotspot/regions/write",
        "GET",
        "the regions with many writes, by store; `store_id` selects",
        || get(hotspot::write),
    ),
    route(
        "/pd/api/v1/hotspot/regions/history",
        "GET",
        "the hot regions of the last 15 minutes; the body selects",
        || get(hotspot::history),
    ),
    route(
        "/pd/api/v1/hotspot/stores",
        "GET",
        "the read and write rates of each store",
        || get(hotspot::stores),
    ),
    route(
        "/pd/api/v1/service-middleware/config",
        "GET, POST",
        "audit and rate limit switches; stored but without effect",
        || get(service_middleware::all).post(service_middleware::set),
    ),
    route(
        "/pd/api/v1/admin/log",
        "POST",
        "sets the log level, unless PD is embedded",
        || post(config::set_log_level),
    ),
    route(
        "/pd/api/v1/admin/cluster/markers/snapshot-recovering",
        "GET, POST, DELETE",
        "marker of a running restore from volume snapshots",
        || admin::marker(Marker::SnapshotRecovering),
    ),
    route(
        "/pd/api/v1/admin/cluster/markers/pitr-restore-mode",
        "GET, POST, DELETE",
        "marker of a running point-in-time restore",
        || admin::marker(Marker::PitrRestoreMode),
    ),
    route(
        "/pd/api/v1/admin/cache/region/{id}",
        "DELETE",
        "forgets a region until its next heartbeat",
        || delete(region_actions::forget),
    ),
    route(
        "/pd/api/v1/admin/unsafe/remove-failed-stores",
        "POST",
        "starts an unsafe recovery from the loss of `stores`; `dry-run` only assesses it",
        || post(recovery::remove_failed_stores),
    ),
    route(
        "/pd/api/v1/admin/unsafe/remove-failed-stores/show",
        "GET",
        "the progress of the unsafe recovery",
        || get(recovery::show),
    ),
    route(
        "/pd/api/v1/admin/unsafe/remove-failed-stores/abort",
        "POST",
        "aborts the unsafe recovery",
        || post(recovery::abort),
    ),
    route(
        "/pd/api/v1/admin/reset-ts",
        "POST",
        "advances the TSO",
        || post(admin::reset_ts),
    ),
    route(
        "/pd/api/v1/admin/base-alloc-id",
        "POST",
        "advances the id allocator",
        || post(admin::raise_ids),
    ),
    route(
        "/pd/api/v2/ready",
        "GET",
        "200 once the PD leader has loaded the regions",
        || get(cluster::ready),
    ),
    route(
        "/pd/api/v2/keyspaces",
        "GET, POST",
        "lists keyspaces by page; creates one",
        || get(keyspaces::page).post(keyspaces::create),
    ),
    route("/pd/api/v2/keyspaces/{name}", "GET", "one keyspace", || {
        get(keyspaces::by_name)
    }),
    route(
        "/pd/api/v2/keyspaces/id/{id}",
        "GET",
        "one keyspace",
        || get(keyspaces::by_id),
    ),
    route(
        "/pd/api/v2/keyspaces/{name}/config",
        "PATCH",
        "changes entries; `null` removes",
        || patch(keyspaces::configure),
    ),
    route(
        "/pd/api/v2/keyspaces/{name}/state",
        "PUT",
        "sets the state of a keyspace",
        || put(keyspaces::set_state),
    ),
];
