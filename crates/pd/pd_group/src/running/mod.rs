//! The life cycle of a PD server. Its metadata decides its role, and its client port stays open
//! while the handlers behind it change (`pd::Port`):
//!
//! - Without metadata it looks for its cluster, or founds one (`waiting`).
//! - A founder runs standalone, with nothing replicated, until another server joins (`standalone`).
//! - From then on it is a member of a Raft group (`membership`).
//! - A removed member exits, or if it is embedded, starts over without metadata.
//! - An embedded member whose leader lacks its committed entries [keeps them](crate::lost_writes).
//! - A forced new cluster makes a server of any role standalone.
//! - A server at the address of an older cluster's member [stops](crate::displacement).
//! - An import makes a server without metadata standalone, behind a [fence](crate::fence).

mod membership;
mod standalone;
mod waiting;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_control::Floors;
use cluster_control::encryption::Protection;
use data_files::Obsolete;
use engine_traits::KvEngine;
use futures::channel::oneshot;
use futures::future::{Either, FutureExt as _, select};
use grpcio::Environment;
use kvproto::pdpb;
use parking_lot::Mutex;
use pd::{Backend, Error, PdConfig, PdInstance, Port, Result, member_info};
use pd_etcd::meta_store::{EngineMetaStore, MetaBatch, MetaStore as _};
use runtime::{Instant, Runtime, Shutdown};
use security::Gate;
use tokio::sync::{Notify, watch};

use crate::channels::{Channels, address};
use crate::directory::{self, Identity, file_error};
use crate::fence::FenceRequests;
use crate::follower::Follower;
use crate::removed::Rejection;
use crate::roster::Roster;
use crate::server::{Host, Options};
use crate::settings::OnlineSettings;
use crate::{
    displacement, fence, force, local_api, lost_writes, member_dir, records, startup_checks,
};

/// A disk is almost full with less than this free, and less than a fifth of its capacity.
const FREE_BYTES_MIN: u64 = 160 << 20;

/// `tikv-ctl init` repeats its request while it runs. One that has failed must not found a cluster
/// later, when the servers with the data happen to be down.
const INIT_VALIDITY: Duration = Duration::from_secs(5);

/// An operator's request to force a new cluster.
pub(crate) struct Force {
    pub(crate) cluster_id: u64,
    pub(crate) floors: Floors,
    pub(crate) store_ids: Option<BTreeSet<u64>>,
    pub(crate) done: oneshot::Sender<()>,
}

/// An operator's request to fill an empty server with the metadata of another PD.
pub(crate) struct Import {
    pub(crate) batch: MetaBatch,
    pub(crate) done: oneshot::Sender<Result<()>>,
}

/// An event that ends the server's role, whichever that is.
pub(crate) enum Interruption {
    Force(Force),
    Import(Import),
    /// An older cluster has a member at this server's address.
    Displaced,
}

/// The state of a PD server that outlives its roles.
pub(crate) struct Local {
    pub(crate) nonce: u64,
    pub(crate) runtime: Runtime,
    pub(crate) channels: Arc<Channels>,
    /// See `founding`.
    pub(crate) vote: Mutex<Option<String>>,
    /// See [`Options::waits_for_init`].
    pub(crate) waits_for_init: bool,
    /// Whether the server serves plain text beyond loopback.
    pub(crate) is_insecure: bool,
    /// See [`Options::protection`].
    pub(crate) protection: Option<Protection>,
    /// See [`Options::master_key`].
    pub(crate) master_key: Option<String>,
    /// When `tikv-ctl init` has last reached this process.
    init_received_at: Mutex<Option<Instant>>,
    pub(crate) host: Option<Arc<dyn Host>>,
    /// The URLs of `join` and `initial-cluster`.
    configured: Vec<String>,
    is_low_on_space: AtomicBool,
    /// Whether a leader has completed its wait for the stores' reports: this process, or one that
    /// it has greeted.
    have_stores_reported: AtomicBool,
    /// Whether this process has forced a new cluster.
    has_forced: AtomicBool,
    interruption: Mutex<Option<Interruption>>,
    interrupted: Notify,
    pub(crate) fence_requests: FenceRequests,
    /// Whether the host lets this server become a member.
    is_admitted: watch::Sender<bool>,
    /// Whether the server is a member, or has found since its admission that it is not wanted.
    is_settled: watch::Sender<bool>,
}

impl Local {
    fn new<E>(runtime: &Runtime, channels: Channels, options: &Options<E>) -> Arc<Local> {
        let config = &options.config;
        let mut listen_urls = config.client_urls.iter().chain(&options.listen_peer_urls);
        let is_on_loopback = listen_urls.all(|url| security::is_loopback(url));

        Arc::new(Local {
            nonce: runtime.rng.u64(),
            runtime: runtime.clone(),
            channels: Arc::new(channels),
            vote: Mutex::default(),
            waits_for_init: options.waits_for_init,
            is_insecure: !config.security.is_enabled() && !is_on_loopback,
            protection: options.protection,
            master_key: options.master_key.clone(),
            init_received_at: Mutex::default(),
            host: options.host.clone(),
            configured: [&options.join[..], &options.initial_cluster].concat(),
            is_low_on_space: AtomicBool::new(false),
            have_stores_reported: AtomicBool::new(false),
            has_forced: AtomicBool::new(false),
            interruption: Mutex::default(),
            interrupted: Notify::new(),
            fence_requests: FenceRequests::default(),
            is_admitted: watch::Sender::new(false),
            is_settled: watch::Sender::new(false),
        })
    }

    #[cfg(test)]
    pub(crate) fn detached(runtime: &Runtime) -> Arc<Local> {
        Local::new(runtime, Channels::detached(), &tests::options())
    }

    pub(crate) fn record_init(&self) {
        *self.init_received_at.lock() = Some(self.runtime.clock.now());
    }

    /// Returns whether the server may not found a cluster now, for lack of a running `init`.
    pub(crate) fn awaits_init(&self) -> bool {
        let received_at = *self.init_received_at.lock();
        let now = self.runtime.clock.now();

        self.waits_for_init && received_at.is_none_or(|at| now - at > INIT_VALIDITY)
    }

    pub(crate) fn is_embedded(&self) -> bool {
        self.host.is_some()
    }

    pub(crate) fn store_id(&self) -> Option<u64> {
        Some(self.host.as_ref()?.identity()?.1)
    }

    fn host_cluster_id(&self) -> Option<u64> {
        Some(self.host.as_ref()?.identity()?.0)
    }

    /// Returns whether the metadata is that of an old copy. A recovery makes it the current one,
    /// while the host counts as an old copy until it has reached the recovered PD.
    pub(crate) fn has_old_metadata(&self) -> bool {
        let is_old_copy = self.host.as_ref().is_some_and(|host| host.is_old_copy());

        is_old_copy && !self.has_forced.load(Ordering::Relaxed)
    }

    pub(crate) fn floors(&self) -> Floors {
        self.host.as_ref().map(|it| it.floors()).unwrap_or_default()
    }

    pub(crate) fn configured_urls(&self) -> BTreeSet<String> {
        self.configured.iter().cloned().collect()
    }

    /// Returns the configured URLs of other servers, and those that the host remembers.
    pub(crate) fn seeds(&self) -> Vec<String> {
        let remembered = self.host.iter().flat_map(|it| it.pd_urls());
        self.configured.iter().cloned().chain(remembered).collect()
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.is_low_on_space.load(Ordering::Relaxed)
    }

    /// Returns whether this server must wait for the stores' reports if it becomes the leader.
    pub(crate) fn awaits_store_reports(&self) -> bool {
        !self.have_stores_reported.load(Ordering::Relaxed)
    }

    fn record_store_reports(&self) {
        self.have_stores_reported.store(true, Ordering::Relaxed);
    }

    pub(crate) fn interrupt(&self, interruption: Interruption) {
        *self.interruption.lock() = Some(interruption);
        self.interrupted.notify_one();
    }

    pub(crate) async fn admit(&self) {
        self.is_admitted.send_replace(true);
        // The sender is a field of `self`, so waiting cannot fail.
        let _ = self.is_settled.subscribe().wait_for(|it| *it).await;
    }
}

/// What a server knows when it has started.
pub(crate) struct Started {
    pub(crate) cluster_id: u64,
    pub(crate) client_urls: Vec<String>,
    pub(crate) member_urls: Vec<String>,
}

/// Why a role ends.
enum Exit {
    Stop,
    /// The metadata has changed, and with it the role.
    NextRole,
    Rejected(Rejection),
    Interrupted(Interruption),
}

pub(crate) struct Running<E> {
    options: Options<E>,
    env: Arc<Environment>,
    runtime: Runtime,
    pub(crate) local: Arc<Local>,
    pub(crate) settings: OnlineSettings,
    /// The client port. A standalone PD opens it only when it is ready to serve.
    port: Option<Port>,
    /// The port for other members.
    peers: Option<Port>,
    stop: Shutdown,
    /// Receives the result of the start.
    started: Option<oneshot::Sender<Result<Started>>>,
    /// The members that the server has known in its last role.
    member_urls: Vec<String>,
}

impl<E: KvEngine> Running<E> {
    pub(crate) fn new(
        options: Options<E>,
        env: Arc<Environment>,
        runtime: &Runtime,
        stop: Shutdown,
        started: oneshot::Sender<Result<Started>>,
    ) -> Self {
        let channels = Channels::new(&env, options.config.security.clone());

        Running {
            local: Local::new(runtime, channels, &options),
            settings: OnlineSettings::default(),
            port: None,
            peers: None,
            options,
            env,
            runtime: runtime.clone(),
            stop,
            started: Some(started),
            member_urls: Vec::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        let ended = self.run_roles().await;
        self.close_ports().await;
        self.local.channels.close();
        self.local.is_settled.send_replace(true);
        let Err(error) = ended else {
            tracing::info!("PD server stopped");
            return;
        };

        match (self.started.take(), &error) {
            (Some(started), _) => drop(started.send(Err(error))),
            (None, Error::NotAMember(_)) => (self.options.on_rejected)(&error.to_string()),
            (None, _) => (self.options.config.on_fatal)(&error.to_string()),
        }
    }

    async fn run_roles(&mut self) -> Result<()> {
        let displacement_marker = self.file("displaced");
        displacement::check(&displacement_marker, &self.options.config)?;

        let engine = self.options.engine.clone();
        if let Some(identity) = directory::identity(&engine)? {
            member_dir::check_owner(&self.options.folder, identity)?;

            let channels = &self.local.channels;
            startup_checks::reject_copy(&engine, identity, channels).await?;
            startup_checks::reject_foreign_members(&engine, identity, channels).await?;
        }
        self.check_join_urls().await?;
        self.force_at_start().await?;

        // An embedded member without its log joins again by itself.
        if !self.local.is_embedded() {
            member_dir::check_log_exists(&self.options.folder, &engine)?;
        }

        loop {
            if let Some(host) = &self.local.host {
                host.set_keeps_lost_pd_writes(lost_writes::is_kept(&engine)?);
            }

            let exit = match directory::identity(&engine)? {
                Some(identity) => self.run_as_member(identity).await?,
                None if directory::is_new(&engine)? => self.run_without_metadata().await?,
                None => self.run_standalone().await?,
            };
            match exit {
                Exit::Stop => return Ok(()),
                Exit::NextRole => {}
                Exit::Interrupted(Interruption::Force(force)) => {
                    self.force(force.cluster_id, force.floors, force.store_ids)?;
                    // The operator may have disconnected.
                    let _ = force.done.send(());
                }
                Exit::Interrupted(Interruption::Import(import)) => {
                    // The operator may have disconnected.
                    let _ = import.done.send(self.import(import.batch));
                }
                Exit::Interrupted(Interruption::Displaced) => {
                    return Err(displacement::record(
                        &displacement_marker,
                        &self.options.config,
                    ));
                }
                Exit::Rejected(reason) if self.local.is_embedded() => {
                    // A removal may end the role before the member has noticed its quarantine.
                    if reason == Rejection::LostWrites || lost_writes::is_marked(&engine)? {
                        let options = &self.options;
                        lost_writes::set_aside(&engine, &options.folder, &options.data_files)?;
                    } else if directory::identity(&engine)?.is_some() {
                        // After a downgrade, a server with such a copy may have joined again.
                        lost_writes::discard_copy(&engine)?;
                    }

                    tracing::info!(%reason, "continuing without a PD member");
                    directory::wipe(&engine)?;
                    member_dir::clear(&self.options.folder)?;
                    self.local.is_settled.send_replace(true);
                }
                Exit::Rejected(reason) => {
                    // A server that never was a member may try again with other options.
                    if reason != Rejection::Removed && !force::has_replica(&engine)? {
                        directory::wipe(&engine)?;
                    }
                    return Err(Error::NotAMember(reason.to_string()));
                }
            }
        }
    }

    /// Fails if the server has metadata, and is configured to join another cluster.
    async fn check_join_urls(&self) -> Result<()> {
        let engine = &self.options.engine;
        if self.options.join.is_empty() {
            return Ok(());
        }

        let hosts = self.local.host.iter();
        let mut own_urls = Vec::from_iter(hosts.flat_map(|host| host.pd_urls()));

        let cluster_id = match directory::identity(engine)? {
            Some(identity) => {
                let members = records::all(engine)?.into_iter();
                own_urls.extend(members.flat_map(|member| member.client_urls));
                Some(identity.cluster_id)
            }
            None => {
                let standalone = EngineMetaStore::new(engine.clone());
                fence::read_number(&standalone, directory::CLUSTER_ID)?
            }
        };
        let Some(cluster_id) = cluster_id else {
            return Ok(());
        };

        let join = &self.options.join;
        let channels = &self.local.channels;
        startup_checks::reject_other_cluster(cluster_id, &own_urls, join, channels).await
    }

    /// Returns the path of a small file beside the member's directory.
    fn file(&self, extension: &str) -> PathBuf {
        self.options.folder.with_extension(extension)
    }

    /// Handles `force-new-cluster`. The flag acts once, because it tends to stay in a unit file,
    /// where it would split the group at every restart.
    async fn force_at_start(&mut self) -> Result<()> {
        let (marker, engine) = (self.file("forced"), &self.options.engine);
        if !self.options.force_new_cluster {
            // It rarely exists.
            let _ = Obsolete::MemberMarker.remove(&marker);
            return Ok(());
        }
        let identity = directory::identity(engine)?;
        if marker.exists() || (identity.is_none() && !directory::is_new(engine)?) {
            tracing::warn!(
                "force-new-cluster has no effect: it was applied before, or this PD is alone already; remove it"
            );
            return Ok(());
        }

        // Without metadata, only the data of all stores tells where the timestamps must continue.
        let member = identity.filter(|_| force::has_replica(engine) == Ok(true));
        let identity = member.ok_or_else(|| {
            let text = "force-new-cluster needs the data directory of a member; if no PD data is left, start a new PD without it and run: tikv-ctl recover";
            Error::Refused(text.to_owned())
        })?;
        local_api::check_quorum_is_lost(&*self.roster(identity)?).await?;
        self.force(identity.cluster_id, Floors::default(), None)?;
        std::fs::write(&marker, "").map_err(|error| file_error(&marker, &error))
    }

    fn force(
        &self,
        cluster_id: u64,
        floors: Floors,
        store_ids: Option<BTreeSet<u64>>,
    ) -> Result<()> {
        self.local.has_forced.store(true, Ordering::Relaxed);

        let known = (cluster_id, floors.max(self.local.floors()));
        force::new_cluster(
            &self.options.engine,
            &self.options.folder,
            &self.options.data_files,
            known,
            store_ids,
            &self.runtime,
        )
    }

    fn import(&self, batch: MetaBatch) -> Result<()> {
        let engine = &self.options.engine;

        // The server may have joined a cluster since it accepted the request.
        if !directory::is_new(engine)? {
            return Err(Error::Refused("this server has metadata".to_owned()));
        }

        EngineMetaStore::new(engine.clone()).write(batch)?;
        tracing::info!("imported the metadata of another PD");
        Ok(())
    }

    /// Runs `work` until it ends, the server stops, or an operator's request interrupts it.
    async fn unless_interrupted<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> std::result::Result<T, Exit> {
        let requested = async {
            loop {
                self.local.interrupted.notified().await;
                if let Some(interruption) = self.local.interruption.lock().take() {
                    return Exit::Interrupted(interruption);
                }
            }
        };
        let interrupted = select(self.stop.wait().map(|()| Exit::Stop), Box::pin(requested));
        match select(interrupted, Box::pin(work)).await {
            Either::Left((exit, _)) => Err(exit.factor_first().0),
            Either::Right((output, _)) => Ok(output),
        }
    }

    /// Returns a roster in which this server has the addresses of its open ports.
    fn roster(&self, identity: Identity) -> Result<Arc<Roster<E>>> {
        let roster = Roster::new(identity, self.options.engine.clone(), &self.local);
        roster.set_me(self.member_info(identity.member_id)?);
        Ok(roster)
    }

    fn member_info(&self, member_id: u64) -> Result<pdpb::Member> {
        let (config, engine) = (&self.options.config, &self.options.engine);
        let urls = self.port.as_ref().map_or(&[][..], Port::client_urls);
        let mut me = member_info(config, member_id, urls);
        if let Some(peers) = &self.peers {
            me.set_peer_urls(peers.client_urls().to_vec().into());
        }
        // A member keeps its name, except that an embedded one is named after its current address.
        let recorded = records::of(engine, member_id)?.map(|mut it| it.take_name());
        let is_first = self.local.configured.is_empty()
            && directory::identity(engine)?.is_none()
            && member_id != 0;
        let is_unnamed = self.local.is_embedded() && config.name == PdConfig::default().name;
        match (recorded, urls.first().filter(|_| is_unnamed && !is_first)) {
            (Some(name), url) if url.is_none() || !name.starts_with("pd-") => me.set_name(name),
            (_, Some(url)) => me.set_name(format!("pd-{}", address(url))),
            (_, None) => {}
        }
        Ok(me)
    }

    fn follow(&self, roster: &Arc<Roster<E>>) -> Result<()> {
        // Stores confirm the access policy only to a leader, and `tikv-ctl recover` must reach a
        // member that has lost its quorum. Its next term as the leader waits again.
        Gate::of(&self.options.config.security).confirm_policy();

        let follower = Follower {
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.local.channels),
            timer: self.runtime.timer.clone(),
        };
        if self.port.is_some() {
            self.install(
                follower.open(
                    &self.options.config,
                    Arc::clone(&self.env),
                    self.runtime.clone(),
                )?,
                roster,
            );
        }
        Ok(())
    }

    /// Serves `instance` on the client port.
    async fn install_leader(
        &self,
        frontend: pd::Frontend,
        instance: &PdInstance,
        roster: &Arc<Roster<E>>,
    ) -> Result<()> {
        let _held = instance.hold_health_checks().await;
        let handlers = frontend.open(instance, roster.me()).await?;

        // Only a start can bring an old copy back, and a failover must not wait for any store,
        // unless the former leader was still waiting.
        if self.local.awaits_store_reports() {
            instance.catch_up_with_stores().await;

            let local = Arc::clone(&self.local);
            instance.after_store_reports(move || local.record_store_reports());
        }

        self.install(handlers, roster);
        Ok(())
    }

    /// Installs new handlers on the client port.
    fn install(&self, handlers: Backend, roster: &Arc<Roster<E>>) {
        self.replace_handlers(
            self.port.as_ref(),
            handlers.with_routes(local_api::routes(roster)),
        );
    }

    /// Calls to the previous handlers get time to finish.
    fn replace_handlers(&self, port: Option<&Port>, handlers: Backend) {
        if let Some(last) = port.and_then(|port| port.put(handlers)) {
            let timer = self.runtime.timer.clone();
            drop(
                self.runtime
                    .spawner
                    .spawn(async move { last.end(&timer).await }),
            );
        }
    }

    /// Opens the client port, unless it is open already.
    fn open_for_clients(&mut self) -> Result<()> {
        if self.port.is_none() {
            let flags = "--pd-addr (pd-server: --client-urls)";
            self.port = Some(self.open_port(&self.options.config, flags)?);
        }
        Ok(())
    }

    /// Opens the peer port, unless it is open already.
    fn open_for_members(&mut self) -> Result<()> {
        if self.peers.is_none() {
            let config = PdConfig {
                client_urls: self.options.listen_peer_urls.clone(),
                advertise_client_urls: self.options.config.peer_urls.clone(),
                ..self.options.config.clone()
            };
            let flags = "--pd-peer-addr (pd-server: --peer-urls)";
            self.peers = Some(self.open_port(&config, flags)?);
        }
        Ok(())
    }

    /// A port may open long after the start, so its error names the `flags` itself.
    fn open_port(&self, config: &PdConfig, flags: &str) -> Result<Port> {
        Port::open(config, &self.runtime).map_err(|error| match error {
            Error::Listen { address, detail } => Error::Listen {
                address,
                detail: format!("{detail}; choose another address with {flags}"),
            },
            error => error,
        })
    }

    /// Closes both ports at once: while a former leader serves, it returns itself to clients that
    /// look for the new leader.
    async fn close_ports(&mut self) {
        let ports = [self.port.take(), self.peers.take()];
        futures::future::join_all(ports.iter().flatten().map(Port::close)).await;
    }

    /// Applies this server's settings to a PD instance that is about to serve.
    async fn configure(&self, instance: &Arc<PdInstance>) -> Result<()> {
        self.settings.set_instance(instance);
        let ignored = instance
            .configure_new_cluster(self.options.settings.clone())
            .await?;
        if !ignored.is_empty() {
            tracing::warn!(
                ?ignored,
                "the configuration file applies only to a new cluster, whose settings differ; change them with pd-ctl config set"
            );
        }
        Ok(())
    }

    fn check_disk(&self) {
        if let Ok(disk) = rustix::fs::statvfs(&self.options.folder) {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            let is_low = bytes(disk.f_bavail) < FREE_BYTES_MIN.min(bytes(disk.f_blocks) / 5);
            self.local.is_low_on_space.store(is_low, Ordering::Relaxed);
        }
    }

    fn report_started(&mut self, roster: &Roster<E>) {
        let Some(report) = self.started.take() else {
            return;
        };
        let Identity {
            cluster_id,
            member_id,
        } = roster.identity;
        let client_urls: Vec<String> = roster.me().take_client_urls().into();
        tracing::info!(cluster_id, member_id, urls = ?client_urls, "PD server started");
        let member_urls = roster.member_urls();
        // The caller may have given up.
        let _ = report.send(Ok(Started {
            cluster_id,
            client_urls,
            member_urls,
        }));
        if !self.options.join.is_empty() {
            let (join, timer) = (self.options.join.clone(), self.runtime.timer.clone());
            let channels = Arc::clone(&self.local.channels);
            let check = startup_checks::warn_if_other_cluster(cluster_id, join, channels, timer);
            drop(
                self.runtime
                    .spawner
                    .spawn(select(Box::pin(check), self.stop.wait()).map(drop)),
            );
        }
    }
}

#[cfg(test)]
mod tests;
