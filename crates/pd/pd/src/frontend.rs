//! Builds the backend of PD's port: all gRPC services and the HTTP routes. It also starts GC and
//! the health checks, which need clients of the stores.

use std::sync::Arc;
use std::time::Duration;

use cluster_control::{GrpcControl, access_policy};
use grpcio::{ChannelBuilder, Environment, ResourceQuota, ServerBuilder};
use kvproto::compression;
use kvproto::{etcdserverpb, healthpb, keyspacepb, meta_storagepb, pdpb, resource_manager};
use pd_core::resource_groups;
use pd_core::state::PdState;
use pd_gc::{GcWorker, LockResolver, LogAdvancer};
use security::{Gate, Recipient};

use crate::instance::PdInstance;
use crate::members::Group;
use crate::port::Backend;
use crate::recipient::guard_routes;
use crate::service::idle_watchers;
use crate::{Error, PdConfig, Result, access_control, health, http};

/// The new calls that gRPC can hand to a thread at once. Debian's gRPC visits every slot in each
/// operation of the thread, which an embedded PD shares with its store.
const CALL_SLOTS: usize = 64;

/// The maximum size of a received message, far above any heartbeat or client request. Decoding
/// holds up to 3 copies of it in memory.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The inputs for serving a [`PdInstance`] over gRPC and HTTP.
pub struct Frontend {
    /// The configuration of the port.
    pub config: PdConfig,
    /// The gRPC threads.
    pub env: Arc<Environment>,
    /// The group that this member leads. That of a standalone PD has one member.
    pub group: Arc<dyn Group>,
    /// Additional gRPC services for the same port.
    pub more: Vec<grpcio::Service>,
}

impl Frontend {
    /// Returns a backend that serves `instance`, advertised to clients as `member`, until the
    /// instance stops.
    pub async fn open(self, instance: &PdInstance, member: pdpb::Member) -> Result<Backend> {
        let Frontend {
            config,
            env,
            group,
            more,
        } = self;
        let service = &instance.service;
        let shared = &service.shared;
        store_defaults(instance).await?;

        // A member may have missed the last change of the policy.
        access_control::reconcile(shared).await;

        let resolver = LockResolver::over_grpc(
            shared.cluster.clone(),
            Arc::clone(&shared.oracle),
            config.security.clone(),
            Arc::clone(&env),
            &shared.runtime,
        );
        let gc_worker = GcWorker {
            schedule: shared.gc_schedule.clone(),
            cluster: shared.cluster.clone(),
            oracle: Arc::clone(&shared.oracle),
            resolver,
            reports: shared.gc_reports.clone(),
            runtime: shared.runtime.clone(),
        };
        let collecting = gc_worker.run(shared.stop.clone());
        drop(shared.runtime.spawner.spawn(collecting));

        let advancer = LogAdvancer::over_grpc(
            shared.cluster.clone(),
            Arc::clone(&shared.oracle),
            config.security.clone(),
            Arc::clone(&env),
            &shared.runtime,
        );
        drop(
            shared
                .runtime
                .spawner
                .spawn(advancer.run(shared.stop.clone())),
        );

        let recipient = Recipient::server(shared.cluster_id, member.get_member_id());

        // The member must be set before the first call is accepted.
        service.set_member(member, group);
        let control = GrpcControl::new(shared.cluster_id, config.security.clone(), &env);
        let control = shared.grpc_control.get_or_init(|| Arc::new(control));
        instance.set_store_control(control.clone());
        drop(
            shared
                .runtime
                .spawner
                .spawn(health::watch(Arc::clone(shared))),
        );
        let spreading = access_control::run(Arc::clone(shared));
        drop(shared.runtime.spawner.spawn(spreading));

        let waking = idle_watchers::run(Arc::clone(shared));
        shared.watch_worker.spawn(waking);

        let policies = access_policy::service(
            shared.cluster_id,
            shared.gate.clone(),
            shared.runtime.clone(),
        );
        let mut builder = recipient
            .guard(grpc_server(&config, MESSAGE_BYTES_MAX, env))
            .register_service(pdpb::create_pd(service.clone()))
            .register_service(keyspacepb::create_keyspace(service.clone()))
            .register_service(service.keyspace_restore_service())
            .register_service(resource_manager::create_resource_manager(service.clone()))
            .register_service(etcdserverpb::create_kv(service.clone()))
            .register_service(etcdserverpb::create_lease(service.clone()))
            .register_service(etcdserverpb::create_watch(service.clone()))
            .register_service(etcdserverpb::create_cluster(service.clone()))
            .register_service(etcdserverpb::create_maintenance(service.clone()))
            .register_service(meta_storagepb::create_meta_storage(service.clone()))
            .register_service(diagnostics::service(&shared.runtime))
            .register_service(policies)
            .register_service(healthpb::create_health(service.clone()));
        for service in more {
            builder = builder.register_service(service);
        }
        // The port has already authenticated the connection.
        let grpc = builder.build().map_err(|error| Error::Listen {
            address: config.client_urls.join(", "),
            detail: error.to_string(),
        })?;

        let router = http::router(service.clone(), config);
        Ok(Backend::new(grpc, guard_routes(router, recipient)))
    }
}

/// Returns a gRPC server builder without services, for the connections of a port with this
/// configuration. It accepts messages of up to `message_bytes_max`. Once the cluster enforces
/// roles, only nodes may call the services that this crate does not know.
pub fn grpc_server(
    config: &PdConfig,
    message_bytes_max: usize,
    env: Arc<Environment>,
) -> ServerBuilder {
    // The peer port has larger messages than the client port, and must be able to receive them.
    let quota_bytes = config
        .grpc_memory_quota
        .max(message_bytes_max.saturating_mul(2));
    let quota = ResourceQuota::new(Some("pd")).resize_memory(quota_bytes);
    let message_bytes_max = i32::try_from(message_bytes_max).unwrap_or(i32::MAX);

    // No client of PD or of etcd compresses its requests.
    let args = ChannelBuilder::new(Arc::clone(&env));
    let args = compression::configure(args, compression::Accepted::Nothing)
        .max_concurrent_stream(config.grpc_concurrent_streams)
        .max_receive_message_len(message_bytes_max)
        .max_send_message_len(-1)
        .set_resource_quota(quota)
        // Clients ping every 10 s, also when no call is open.
        .http2_min_recv_ping_interval_without_data(Duration::from_secs(5))
        .http2_max_ping_strikes(0)
        .keepalive_permit_without_calls(true)
        .keepalive_time(Duration::from_secs(10))
        .keepalive_timeout(Duration::from_secs(3))
        .build_args();
    let builder = ServerBuilder::new(env)
        .channel_args(args)
        .requests_slot_per_cq(CALL_SLOTS);
    Gate::of(&config.security).guard(builder)
}

/// Stores the defaults that clients expect in every cluster, before the first client can connect. A
/// full etcd store does not prevent PD from serving.
async fn store_defaults(instance: &PdInstance) -> Result<()> {
    let plan = |state: &PdState| Ok((resource_groups::plan_defaults(state.etcd())?, ()));
    match instance.service.shared.cluster.mutate(plan).await {
        Err(error @ Error::Etcd(_)) => {
            tracing::warn!(%error, "failed to store resource control defaults");
            Ok(())
        }
        stored => stored,
    }
}

/// Returns this member as it is advertised to clients.
pub fn member_info(config: &PdConfig, member_id: u64, client_urls: &[String]) -> pdpb::Member {
    let mut member = pdpb::Member::default();
    member.set_name(config.name.clone());
    member.set_member_id(member_id);
    member.set_peer_urls(if config.peer_urls.is_empty() {
        client_urls.to_vec().into()
    } else {
        config.peer_urls.clone().into()
    });
    member.set_client_urls(client_urls.to_vec().into());
    member.set_deploy_path(config.deploy_path.clone());
    member.set_binary_version(config.version.clone());
    member.set_git_hash(config.git_hash.clone());
    member
}
