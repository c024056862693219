//! A placement driver with its ports, that can have others beside it.
//!
//! It begins alone, as `pd::Server` does: nothing is replicated, and nobody is waited for. When the first other one asks to
//! join, its metadata becomes that of a member (`directory.rs`), and from then on it is one. Clients connect to one port
//! all the time. What answers there changes with the role (`pd::Port`).

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use engine_traits::KvEngine;
use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{Either, FutureExt as _, join, select};
use grpcio::{EnvBuilder, Environment, RpcStatus, RpcStatusCode};
use kvproto::{metapb, pdpb};
use pd::{Behind, Driver, Error, Frontend, PdConfig, Port, Result, described};
use raft_log_engine::DiskLog;
use raft_transport::{
    ConnectionSettings, Links, RaftClient, RaftService, ServiceIdentity, SnapshotLimits,
};
use raftkv::Inbox;
use runtime::{JoinHandle, Runtime, Shutdown, ShutdownTrigger, shutdown_pair};
use security::Security;
use tokio::sync::Notify;

use crate::channels::Channels;
use crate::directory::{self, Identity};
use crate::follower::Follower;
use crate::greeting::{Greeting, find_cluster};
use crate::leader::Leader;
use crate::member::{self, ELECTION_TIMEOUT, Member, Start};
use crate::registration;
use crate::removed::REMOVED;
use crate::roster::{Ears, Roster};
use crate::settings::OnlineSettings;
use crate::ways::Ways;
use crate::{mistakes, records, refused_by_raft};

/// As many members as most clusters need: one of them may be gone.
pub const MEMBERS: usize = 3;
/// As many as there can be: more would make each write wait for more disks.
pub const MEMBERS_MAX: usize = 5;
/// Bytes of messages from other members that wait.
const INBOX_BYTES_MAX: usize = 64 << 20;
/// The longest message between members. A write is one, whatever it holds.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// Between two attempts to serve as the leader.
const TRY_AGAIN: Duration = Duration::from_millis(100);
/// How long another member may take to lead before this one stops.
const LEAVE_MAX: Duration = Duration::from_secs(1);
/// Snapshots of the metadata that are under way at once.
const SNAPSHOTS_MAX: usize = 4;

/// What a placement driver is started with.
pub struct Options<E> {
    /// Settings of the driver and of the port for clients. What it says of `peer_urls` is told to others; when there are
    /// none, the addresses where it listens for them are.
    pub config: PdConfig,
    /// Where to listen for other members. It does so as soon as there are any.
    pub listen_peer_urls: Vec<String>,
    /// URLs of members to join. Without effect where there is metadata already.
    pub join: Vec<String>,
    /// The metadata.
    pub engine: E,
    /// A folder for what several members need: the log, and copies of metadata on their way.
    pub folder: PathBuf,
    /// How many members there may be, as long as this one leads: [`MEMBERS`] do for most clusters, and 5 survive the loss of
    /// two.
    pub members_max: usize,
    /// Whether members that have been away for `max-store-down-time` are removed, as long as this one leads. Without it only
    /// people remove members.
    pub replaces_lost: bool,
}

/// See the module. Dropping it stops it.
pub struct Server {
    port: Arc<Port>,
    cluster_id: u64,
    settings: OnlineSettings,
    runtime: Runtime,
    stop: ShutdownTrigger,
    running: parking_lot::Mutex<Option<JoinHandle<()>>>,
}

impl Server {
    /// Does what [`open`](Self::open) does with threads of its own for gRPC, and waits for it.
    pub fn start<E: KvEngine>(options: Options<E>, runtime: &Runtime) -> Result<Server> {
        options.config.validate()?;
        let threads = EnvBuilder::new()
            .cq_count(options.config.grpc_threads)
            .name_prefix("pd-grpc")
            .build();
        block_on(Server::open(options, runtime, Arc::new(threads)))
    }

    /// Starts with the role that the metadata tells. When this is done, the port answers. Who joins has a vote by then.
    pub async fn open<E: KvEngine>(
        options: Options<E>,
        runtime: &Runtime,
        env: Arc<Environment>,
    ) -> Result<Server> {
        options.config.validate()?;
        let (stop, stopped) = shutdown_pair();
        let (begun, beginning) = oneshot::channel();
        let settings = OnlineSettings::default();
        let running = Running {
            settings: settings.clone(),
            channels: Arc::new(Channels::new(&env, options.config.security.clone())),
            port: None,
            options,
            env,
            runtime: runtime.clone(),
            stop: stopped,
            begun: Some(begun),
        };
        // A thread of its own: it opens disks.
        let running = runtime.spawner.spawn_dedicated("pd-member", running.run());
        let (cluster_id, port) = beginning.await.unwrap_or(Err(Error::Stopped))?;
        Ok(Server {
            port,
            cluster_id,
            settings,
            runtime: runtime.clone(),
            stop,
            running: parking_lot::Mutex::new(Some(running)),
        })
    }

    /// The URLs under which clients reach it.
    #[must_use]
    pub fn client_urls(&self) -> &[String] {
        self.port.client_urls()
    }

    /// The id of the cluster, never 0.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Takes changes of settings.
    #[must_use]
    pub fn online_settings(&self) -> OnlineSettings {
        self.settings.clone()
    }

    /// Whether this region reaches over the bound of a keyspace, and this driver will have it cut.
    #[must_use]
    pub fn is_to_be_cut(&self, region: &metapb::Region) -> bool {
        self.settings.is_to_be_cut(region)
    }

    /// Lets another member lead, ends streams, lets other calls finish, frees the ports. It may be called again.
    pub fn shutdown(&self) {
        self.stop.trigger();
        let Some(running) = self.running.lock().take() else {
            return;
        };
        let (done, waiting) = mpsc::channel();
        drop(self.runtime.spawner.spawn_dedicated("pd-stop", async move {
            let _ = running.await;
            // The caller waits for this and nothing else.
            let _ = done.send(());
        }));
        if waiting.recv().is_err() {
            tracing::warn!("placement driver dropped after its runtime");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shutdown();
    }
}

/// The members of the cluster that has placement drivers at these URLs. It waits for a while until one of them answers.
pub async fn members_at(
    urls: &[String],
    security: Security,
    env: &Arc<Environment>,
    runtime: &Runtime,
) -> Result<Vec<pdpb::Member>> {
    let channels = Channels::new(env, security);
    let (_, members) = find_cluster(urls, &channels, &runtime.timer).await?;
    Ok(members)
}

/// The cluster and the port of a driver that answers.
type Begun = Result<(u64, Arc<Port>)>;

struct Running<E> {
    options: Options<E>,
    env: Arc<Environment>,
    runtime: Runtime,
    /// The one for clients. Who is alone opens it when it can answer.
    port: Option<Arc<Port>>,
    channels: Arc<Channels>,
    stop: Shutdown,
    /// Hears how the start has ended.
    begun: Option<oneshot::Sender<Begun>>,
    settings: OnlineSettings,
}

impl<E: KvEngine> Running<E> {
    async fn run(mut self) {
        let ended = self.take_roles().await;
        self.close_for_clients().await;
        let Err(error) = ended else {
            tracing::info!("placement driver stopped");
            return;
        };
        match self.begun.take() {
            Some(begun) => drop(begun.send(Err(error))),
            None => (self.options.config.on_fatal)(&error.to_string()),
        }
    }

    async fn take_roles(&mut self) -> Result<()> {
        let engine = self.options.engine.clone();
        if let Some(identity) = directory::identity(&engine)? {
            mistakes::refuse_copy(&engine, identity, &self.channels).await?;
            directory::tidy_up(&engine)?;
            let peers = self.open_for_members()?;
            let roster = Roster::new(identity, engine, self.runtime.clock.clone());
            return self.be_a_member(&roster, peers).await;
        }
        if !self.options.join.is_empty() && directory::is_new(&engine)? {
            return self.join().await;
        }
        let Some((driver, peers)) = self.be_alone().await? else {
            return Ok(());
        };
        let identity = Identity {
            cluster_id: driver.cluster_id(),
            member_id: driver.member_id(),
        };
        let me = self.described(identity.member_id, &peers)?;
        let roster = Roster::new(identity, engine.clone(), self.runtime.clock.clone());
        roster.believe(vec![me.clone()]);
        // Calls wait until it answers as a member.
        self.answer(self.follow(&roster)?);
        driver.stopped().await;
        drop(driver);
        directory::convert(&engine, &me)?;
        directory::tidy_up(&engine)?;
        self.be_a_member(&roster, peers).await
    }

    /// Serves as the only one until another wants to join: then there is a port for others.
    async fn be_alone(&mut self) -> Result<Option<(Arc<Driver>, Port)>> {
        let engine = self.options.engine.clone();
        let driver = Driver::start(&self.options.config, engine, &self.runtime)?;
        let driver = Arc::new(driver);
        self.open_for_clients()?;
        let config = &self.options.config;
        self.settings.hold_for(&driver);
        let company = Arc::new(Company {
            cluster_id: driver.cluster_id(),
            ..Company::default()
        });
        let frontend = Frontend {
            config: config.clone(),
            env: Arc::clone(&self.env),
            group: None,
            more: vec![Arc::clone(&company).service()],
        };
        let member_id = driver.member_id();
        let member = described(config, member_id, self.client_urls());
        self.answer(frontend.open(&driver, member).await?);
        self.has_begun(driver.cluster_id(), member_id);
        loop {
            let wanted = Box::pin(company.wanted.notified());
            if let Either::Left(_) = select(self.stop.wait(), wanted).await {
                driver.stopped().await;
                return Ok(None);
            }
            // It goes on alone where it cannot listen.
            match self.open_for_members() {
                Ok(peers) => return Ok(Some((driver, peers))),
                Err(error) => {
                    tracing::error!(%error, "another placement driver cannot join");
                    *company.trouble.lock() = Some(error.to_string());
                }
            }
        }
    }

    /// Joins the members that were named.
    async fn join(&mut self) -> Result<()> {
        let peers = self.open_for_members()?;
        let (cluster_id, seeds) =
            find_cluster(&self.options.join, &self.channels, &self.runtime.timer).await?;
        let member_id = self.runtime.rng.u64() | 1;
        let identity = Identity {
            cluster_id,
            member_id,
        };
        directory::claim(&self.options.engine, identity)?;
        tracing::info!(cluster_id, member_id, "joining other placement drivers");
        let roster = Roster::new(
            identity,
            self.options.engine.clone(),
            self.runtime.clock.clone(),
        );
        roster.believe(seeds);
        self.be_a_member(&roster, peers).await
    }

    fn open_for_members(&self) -> Result<Port> {
        let config = PdConfig {
            client_urls: self.options.listen_peer_urls.clone(),
            advertise_client_urls: self.options.config.peer_urls.clone(),
            ..self.options.config.clone()
        };
        Port::open(&config, &self.runtime)
    }

    fn described(&self, member_id: u64, peers: &Port) -> Result<pdpb::Member> {
        let config = &self.options.config;
        let mut me = described(config, member_id, self.client_urls());
        me.set_peer_urls(peers.client_urls().to_vec().into());
        // Others call it by the name with which it came.
        if let Some(mut known) = records::of(&self.options.engine, member_id)? {
            me.set_name(known.take_name());
        }
        Ok(me)
    }

    /// Takes part, leading or not, until the end.
    async fn be_a_member(&mut self, roster: &Arc<Roster<E>>, peers: Port) -> Result<()> {
        // Who was interrupted while it joined goes on.
        let is_joining = !member::is_founded(&self.options.engine).map_err(refused_by_raft)?;
        if member::was_removed(&self.options.engine).map_err(refused_by_raft)? {
            // Its metadata went with its membership, so it may know nobody whom it could ask.
            peers.close().await;
            return Err(Error::Refused(format!(
                "this placement driver cannot be a member: {REMOVED}"
            )));
        }
        self.open_for_clients()?;
        let me = self.described(roster.identity.member_id, &peers)?;
        if !is_joining {
            // Calls wait until it knows who leads. Who joins answers when it has a vote.
            self.answer(self.follow(roster)?);
        }
        // What it says to others goes on until another one leads.
        let (speaking, until_silent) = shutdown_pair();
        let member = Arc::new(self.take_part(roster, &peers, until_silent)?);
        roster.takes_part(member.engine.clone());
        let leader = Leader {
            member: Arc::clone(&member),
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.channels),
            changing: Arc::default(),
            members_max: self.options.members_max,
        };
        let greeting = Greeting {
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.channels),
            me: me.clone(),
            join: self.options.join.clone(),
            runtime: self.runtime.clone(),
        };
        let greeted = greeting.until_known(is_joining, self.stop.clone()).await;
        let ended = match greeted {
            Ok(()) => self.serve(&me, &leader, !is_joining).await,
            Err(reason) => Err(Error::Refused(format!(
                "this placement driver cannot be a member: {reason}"
            ))),
        };
        if member.driver().is_some() {
            // An attempt: who is alone, or goes with the others, leads to the end.
            let handing_over = pd::Group::hand_over(&leader, None);
            let _ = self.runtime.timer.timeout(LEAVE_MAX, handing_over).await;
        }
        speaking.trigger();
        // At once: as long as it answers, a former leader names itself to clients that look for the next one.
        join(self.close_for_clients(), peers.close()).await;
        member.stop().await;
        ended
    }

    fn take_part(
        &self,
        roster: &Arc<Roster<E>>,
        peers: &Port,
        shutdown: Shutdown,
    ) -> Result<Member<E>> {
        let folder = &self.options.folder;
        let (log, snapshots) = (folder.join("log"), folder.join("snapshots"));
        let own = folder.join("own-snapshots");
        let failed = |error: &dyn std::fmt::Display| {
            Error::Refused(format!("members of the placement driver: {error}"))
        };
        for folder in [&log, &snapshots, &own] {
            std::fs::create_dir_all(folder)
                .map_err(|error| failed(&format!("{}: {error}", folder.display())))?;
        }
        let log = raft_log_engine::Config {
            dir: log,
            ..raft_log_engine::Config::default()
        };
        let log = DiskLog::open(&log).map_err(|error| failed(&error))?;
        let inbox = Inbox::new(INBOX_BYTES_MAX);
        let ears = Arc::new(Ears {
            inbox: inbox.clone(),
            roster: Arc::clone(roster),
        });
        let identity = ServiceIdentity {
            cluster_id: roster.identity.cluster_id,
            store_id: roster.identity.member_id,
        };
        let config = &self.options.config;
        let client = RaftClient::new(Links {
            identity,
            addresses: Arc::clone(roster) as _,
            security: config.security.clone(),
            env: Arc::downgrade(&self.env),
            settings: ConnectionSettings {
                message_bytes_max: MESSAGE_BYTES_MAX,
                keepalive_time: Duration::from_secs(10),
                keepalive_timeout: Duration::from_secs(3),
            },
            runtime: self.runtime.clone(),
            shutdown,
            reports: Arc::clone(&ears) as _,
            snapshots: Arc::new(SnapshotLimits::new(SNAPSHOTS_MAX, 0, self.runtime.clone())),
        });
        let service = RaftService::new(identity)
            .with_raft_inbox(ears)
            .with_snapshot_inbox(Arc::new(inbox.clone()), snapshots, &self.runtime)
            .map_err(|error| failed(&error))?;
        let grpc = pd::grpc_server(config, MESSAGE_BYTES_MAX, Arc::clone(&self.env))
            .register_service(kvproto::tikvpb::create_tikv(service))
            .build()
            .map_err(|error| failed(&error))?;
        peers.put(Behind::new(grpc, pd::own_paths()));
        let start = Start {
            id: identity.store_id,
            engine: self.options.engine.clone(),
            log,
            inbox,
            transport: Arc::new(Ways(client)),
            snapshots: own,
            election_timeout: ELECTION_TIMEOUT,
            config: config.clone(),
        };
        Member::start(start, &self.runtime).map_err(|error| failed(&error))
    }

    /// Answers clients by the role that this member has, until the end. Whether it `follows` says what answers already.
    async fn serve(
        &mut self,
        me: &pdpb::Member,
        leader: &Leader<E>,
        mut follows: bool,
    ) -> Result<()> {
        let mut drivers = leader.member.drivers();
        loop {
            let driver = drivers.borrow_and_update().clone();
            let behind = match &driver {
                Some(driver) => self.lead(driver, me, leader).await.map(Some),
                None => {
                    leader.roster.set_serves(false);
                    // Connections would end.
                    (!follows).then(|| self.follow(&leader.roster)).transpose()
                }
            };
            match behind {
                Ok(behind) => {
                    if let Some(behind) = behind {
                        self.answer(behind);
                    }
                    follows = driver.is_none();
                    leader.roster.set_serves(!follows);
                    let identity = leader.roster.identity;
                    self.has_begun(identity.cluster_id, identity.member_id);
                }
                // Who has just lost the leadership cannot begin to lead.
                Err(error) if driver.is_some() && !self.stop.is_triggered() => {
                    tracing::warn!(%error, "this placement driver does not serve as the leader");
                    self.runtime.timer.sleep(TRY_AGAIN).await;
                    continue;
                }
                Err(error) => return Err(error),
            }
            let replaces_lost = self.options.replaces_lost;
            let upkeep = async {
                match driver.as_ref().filter(|_| replaces_lost) {
                    Some(driver) => leader.remove_lost(driver).await,
                    None => std::future::pending().await,
                }
            };
            let changed = select(Box::pin(drivers.changed()), Box::pin(upkeep));
            match select(self.stop.wait(), changed).await {
                Either::Left(_) | Either::Right((Either::Left((Err(_), _)), _)) => return Ok(()),
                Either::Right((Either::Left((Ok(()), _)), _)) => {}
                Either::Right((Either::Right((never, _)), _)) => match never {},
            }
        }
    }

    async fn lead(
        &self,
        driver: &Arc<Driver>,
        me: &pdpb::Member,
        leader: &Leader<E>,
    ) -> Result<Behind> {
        leader.finish_removals().await?;
        self.settings.hold_for(driver);
        let joining = leader.clone();
        let company =
            registration::service(move |request| joining.clone().register(request).boxed());
        let frontend = Frontend {
            config: self.options.config.clone(),
            env: Arc::clone(&self.env),
            group: Some(Arc::new(leader.clone())),
            more: vec![company],
        };
        frontend.open(driver, me.clone()).await
    }

    fn follow(&self, roster: &Arc<Roster<E>>) -> Result<Behind> {
        let follower = Follower {
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.channels),
            timer: self.runtime.timer.clone(),
        };
        follower.open(&self.options.config, Arc::clone(&self.env))
    }

    /// Lets this answer from now on. The calls of what did before have their time to end.
    fn answer(&self, behind: Behind) {
        if let Some(last) = self.port.as_ref().and_then(|port| port.put(behind)) {
            let timer = self.runtime.timer.clone();
            let ending = async move { last.end(&timer).await };
            drop(self.runtime.spawner.spawn(ending));
        }
    }

    /// From here on clients can connect.
    fn open_for_clients(&mut self) -> Result<()> {
        if self.port.is_none() {
            let port = Port::open(&self.options.config, &self.runtime)?;
            self.port = Some(Arc::new(port));
        }
        Ok(())
    }

    async fn close_for_clients(&self) {
        if let Some(port) = &self.port {
            port.close().await;
        }
    }

    fn client_urls(&self) -> &[String] {
        self.port.as_ref().map_or(&[], |port| port.client_urls())
    }

    fn has_begun(&mut self, cluster_id: u64, member_id: u64) {
        if let (Some(port), Some(begun)) = (self.port.clone(), self.begun.take()) {
            let urls = port.client_urls();
            tracing::info!(cluster_id, member_id, ?urls, "placement driver serves");
            let _ = begun.send(Ok((cluster_id, port)));
            if !self.options.join.is_empty() {
                let (join, timer) = (self.options.join.clone(), self.runtime.timer.clone());
                let look =
                    mistakes::notice_other_cluster(cluster_id, join, self.channels.clone(), timer);
                let look = select(Box::pin(look), self.stop.wait()).map(drop);
                drop(self.runtime.spawner.spawn(look));
            }
        }
    }
}

/// Others who want to join a driver that is alone.
#[derive(Default)]
struct Company {
    cluster_id: u64,
    wanted: Notify,
    /// Why they cannot.
    trouble: parking_lot::Mutex<Option<String>>,
}

impl Company {
    fn service(self: Arc<Self>) -> grpcio::Service {
        registration::service(move |request| {
            // Nobody can take back that it is one of several.
            if let Err(status) = registration::check_cluster(&request, self.cluster_id) {
                return std::future::ready(Err(status)).boxed();
            }
            self.wanted.notify_one();
            let ready = "it gets ready for other members: ask again".to_owned();
            let text = self.trouble.lock().clone().unwrap_or(ready);
            let status = RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, text);
            std::future::ready(Err(status)).boxed()
        })
    }
}
