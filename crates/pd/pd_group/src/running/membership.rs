//! A member of the group, leader or follower: its Raft peer, and the handlers for its role.

use std::sync::Arc;
use std::time::Duration;

use data_files::create_dir_durably;
use engine_traits::KvEngine;
use futures::future::{Either, FutureExt as _, pending, select};
use pd::metrics::{HAS_LEADER, WAL_FSYNC_SECONDS};
use pd::{Backend, Error, Frontend, PdInstance, Result};
use raft_log_engine::{DiskLog, TimedLog};
use raft_transport::{
    Carrier, ConnectionSettings, Links, RaftClient, RaftService, ServiceIdentity, SnapshotLimits,
};
use raftkv::Inbox;
use runtime::{Shutdown, shutdown_pair};
use security::Gate;

use super::waiting::Search;
use super::{Exit, Running};
use crate::announcement::Announcement;
use crate::directory::{self, Identity};
use crate::leader::Leader;
use crate::member::{self, ELECTION_TIMEOUT, Member, QuarantineHandler, Start};
use crate::removed::Rejection;
use crate::roster::{Damage, ReachabilityTracker, Responses, Roster};
use crate::transport::NetworkTransport;
use crate::watchdog::LeaderTerm;
use crate::{from_raft_error, local_api, lost_writes, member_dir, registration};

/// Limit on the bytes of queued messages from other members.
const INBOX_BYTES_MAX: usize = 64 << 20;
/// Size limit of a message between members. A write of any size is sent as one message.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// Pause between attempts to serve as the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stopping leader waits for its leader transfer.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of concurrent metadata snapshots.
const SNAPSHOTS_MAX: usize = 4;
/// The interval at which a member greets the others.
const GREET_INTERVAL: Duration = Duration::from_secs(1);
/// Without a leader, every so many greetings the log names the missing members.
const REMINDER_GREETINGS: u64 = 10;

impl<E: KvEngine> Running<E> {
    pub(super) async fn run_as_member(&mut self, identity: Identity) -> Result<Exit> {
        let engine = self.options.engine.clone();
        directory::remove_standalone_copy(&engine)?;
        if member::was_removed(&engine).map_err(from_raft_error)? {
            return Ok(Exit::Rejected(Rejection::Removed));
        }
        if self.local.is_embedded() && lost_writes::is_marked(&engine)? {
            return Ok(Exit::Rejected(Rejection::LostWrites));
        }
        self.open_for_members()?;
        self.open_for_clients()?;
        let roster = self.roster(identity)?;
        // Calls wait until the leader is known.
        self.follow(&roster)?;
        // An interrupted join is resumed.
        let is_joining = !member::is_bootstrapped(&engine).map_err(from_raft_error)?;
        if is_joining {
            match self.unless_interrupted(self.search(&roster, false)).await {
                Err(exit) => return Ok(exit),
                Ok(found) => {
                    if let Search::Existing(known) = found? {
                        roster.set_told(Some(&known));
                    }
                }
            }
        }
        // Before it can vote or lead, the member learns the others' addresses and clocks.
        if let Some(reason) = self.greet_and_check(&roster).await {
            self.member_urls = roster.member_urls();
            return Ok(Exit::Rejected(reason));
        }
        // The Raft transport must keep running until the leader transfer at shutdown is over.
        let (stop_transport, shutdown) = shutdown_pair();
        let member = Arc::new(self.start_member(&roster, shutdown.clone())?);
        roster.attach(member.engine.clone());
        let leader = Leader {
            member: Arc::clone(&member),
            roster: Arc::clone(&roster),
            channels: Arc::clone(&self.local.channels),
            changing: Arc::default(),
            members_max: self.options.members_max,
            protection: self.options.protection,
            invited: Arc::default(),
        };
        let exit = self.register_and_serve(&leader, is_joining, shutdown).await;
        if let Ok(Exit::Stop) | Err(_) = exit {
            // The transfer ends the TSO streams while other members still name this one as leader.
            // A client that reconnected here would lose its new connection too, and `tikv-client`
            // does not reconnect twice within a second.
            self.port.iter().for_each(|port| port.stop_accepting());
            if member.active_pd().is_some() {
                // Best effort: if all other voters are stopping too, this one stays the leader.
                let _ = self
                    .runtime
                    .timer
                    .timeout(SHUTDOWN_TRANSFER_TIMEOUT, leader.step_down())
                    .await;
            }
            stop_transport.trigger();
            self.close_ports().await;
        } else if let Some(peers) = self.peers.take() {
            stop_transport.trigger();
            peers.close().await;
        }
        roster.set_serving(None);
        member.stop().await;
        exit
    }

    /// Greets the others. Returns the reason why this member must leave the group, if there is one.
    /// Unless the leader has lost its writes, an embedded server then discards its metadata, and
    /// joins as a new member.
    async fn greet_and_check(&self, roster: &Roster<E>) -> Option<Rejection> {
        let responses = roster.greet(&self.local.seeds()).await;
        if self.is_removed(roster, &responses) {
            return Some(Rejection::Removed);
        }

        let other_leader = responses.values().flatten().find(|hello| {
            hello.cluster_id == roster.identity.cluster_id
                && hello.member_id != roster.identity.member_id
                && hello.leads_in.is_some()
        });
        let another_leads = other_leader.is_some();
        if other_leader.is_some_and(|leader| !leader.awaits_store_reports) {
            self.local.record_store_reports();
        }

        let reason = match roster.damage.get()? {
            Damage::OldCopy => Some("its data directory is an old copy".to_owned()),
            Damage::Corrupt(quarantine) if quarantine.has_lost_writes => {
                return Some(Rejection::LostWrites);
            }
            Damage::Corrupt(quarantine) if another_leads => Some(quarantine.reason.clone()),
            Damage::Corrupt(quarantine) => {
                // This may be the last copy of the metadata, so it stays.
                (self.options.config.on_fatal)(&quarantine.reason);
                None
            }
        };
        reason.map(Rejection::Other)
    }

    /// Returns the handler for the quarantine of this member's Raft peer.
    fn on_quarantine(&self, roster: &Roster<E>) -> QuarantineHandler {
        if !self.local.is_embedded() {
            let on_fatal = self.options.config.on_fatal.clone();
            return Arc::new(move |quarantine| on_fatal(&quarantine.reason));
        }

        let damage = Arc::clone(&roster.damage);
        Arc::new(move |quarantine| {
            damage.get_or_init(|| Damage::Corrupt(quarantine));
        })
    }

    fn is_removed(&self, roster: &Roster<E>, responses: &Responses) -> bool {
        let mut hellos = responses.values().flatten();
        hellos.any(|it| it.is_removed && it.cluster_id == roster.identity.cluster_id)
            || member::was_removed(&self.options.engine).is_ok_and(|it| it)
    }

    /// Greets the others periodically. Completes when this member is removed or damaged.
    async fn until_removed(&self, roster: &Roster<E>) -> Exit {
        let mut leaderless = 0;
        loop {
            self.runtime.timer.sleep(GREET_INTERVAL).await;
            self.check_disk();
            if let Some(reason) = self.greet_and_check(roster).await {
                return Exit::Rejected(reason);
            }
            let has_leader = roster.serving_leader().await.is_some();
            HAS_LEADER.set(has_leader.into());
            leaderless = if has_leader { 0 } else { leaderless + 1 };
            if leaderless % REMINDER_GREETINGS == 3 {
                tracing::warn!(
                    reason = roster.why_no_leader(),
                    "waiting for other PD members"
                );
            }
        }
    }

    fn start_member(&self, roster: &Arc<Roster<E>>, shutdown: Shutdown) -> Result<Member<E>> {
        let dir = &self.options.folder;
        let log = dir.join(member_dir::LOG);
        let snapshots = dir.join(member_dir::SNAPSHOTS);
        let own = dir.join(member_dir::OWN_SNAPSHOTS);

        let failed =
            |error: &dyn std::fmt::Display| Error::Refused(format!("PD Raft group: {error}"));
        for dir in [&log, &snapshots, &own] {
            create_dir_durably(dir)
                .map_err(|error| failed(&format!("{}: {error}", dir.display())))?;
        }
        member_dir::log_owner(roster.identity).record(&log);

        let log = raft_log_engine::Config {
            dir: log,
            ..raft_log_engine::Config::default()
        };
        let data_files = &self.options.data_files;
        let log = DiskLog::open(&log, data_files).map_err(|error| failed(&error))?;
        let log = TimedLog::new(log, self.runtime.clock.clone(), WAL_FSYNC_SECONDS.clone());
        let inbox = Inbox::new(INBOX_BYTES_MAX, 1);
        let other_leader_term = LeaderTerm::default();
        let tracker = Arc::new(ReachabilityTracker {
            inbox: inbox.clone(),
            other_leader_term: other_leader_term.clone(),
            roster: Arc::clone(roster),
        });
        let identity = ServiceIdentity {
            cluster_id: roster.identity.cluster_id,
            store_id: roster.identity.member_id,
        };
        let config = &self.options.config;
        let links = Links {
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
            reports: Arc::clone(&tracker) as _,
            snapshots: Arc::new(SnapshotLimits::new(SNAPSHOTS_MAX, 0, self.runtime.clone())),
        };
        let client = RaftClient::new(links, Carrier::Grpc);

        let snapshot_inbox = Arc::new(inbox.clone());
        let service = RaftService::new(identity, Gate::of(&config.security))
            .with_raft_inbox(tracker)
            .with_snapshot_inbox(snapshot_inbox, snapshots, data_files.clone(), &self.runtime)
            .map_err(|error| failed(&error))?;
        let grpc = pd::grpc_server(config, MESSAGE_BYTES_MAX, Arc::clone(&self.env))
            .register_service(kvproto::tikvpb::create_tikv(service))
            .register_service(local_api::hello_service(roster))
            .build()
            .map_err(|error| failed(&error))?;
        self.replace_handlers(self.peers.as_ref(), Backend::new(grpc, pd::local_routes()));
        let start = Start {
            id: identity.store_id,
            engine: self.options.engine.clone(),
            log,
            inbox,
            other_leader_term,
            transport: Arc::new(NetworkTransport(client)),
            snapshots: own,
            election_timeout: ELECTION_TIMEOUT,
            config: config.clone(),
            data_files: data_files.clone(),
            on_quarantine: self.on_quarantine(roster),
            fence_requests: self.local.fence_requests.clone(),
        };
        let mut runtime = self.runtime.clone();
        runtime.clock = roster.cluster_clock();

        Member::start(start, &runtime).map_err(|error| failed(&error))
    }

    /// Registers with the leader, and serves clients in this member's current role. `shutdown` ends
    /// the registration.
    async fn register_and_serve(
        &mut self,
        leader: &Leader<E>,
        is_joining: bool,
        shutdown: Shutdown,
    ) -> Result<Exit> {
        let roster = &leader.roster;
        let announcement = Announcement {
            roster: Arc::clone(roster),
            channels: Arc::clone(&self.local.channels),
            me: roster.me(),
            protection: self.options.protection,
            join: self.options.join.clone(),
            runtime: self.runtime.clone(),
        };
        let registered = Box::pin(announcement.until_registered(is_joining, shutdown));
        self.member_urls = roster.member_urls();

        // A member that has metadata serves meanwhile: it may be the next leader. A new one waits,
        // unless it is elected before the former leader has responded. Then only it can respond.
        let registered = if is_joining {
            let mut active_pd = leader.member.watch_active_pd();
            let elected = Box::pin(active_pd.wait_for(Option::is_some).map(drop));

            match self.unless_interrupted(select(registered, elected)).await {
                Ok(Either::Left((outcome, _))) => std::future::ready(outcome).left_future(),
                Ok(Either::Right(((), registered))) => registered.right_future(),
                Err(exit) => return Ok(exit),
            }
        } else {
            registered.right_future()
        };
        let mut registered = Box::pin(registered.fuse());
        if let Some(Err(reason)) = registered.as_mut().now_or_never() {
            return Ok(Exit::Rejected(reason));
        }
        self.report_started(roster);
        self.local.is_settled.send_replace(true);
        let rejected = async {
            match registered.await {
                Err(reason) => Exit::Rejected(reason),
                Ok(()) => pending().await,
            }
        };
        let ended = select(Box::pin(rejected), Box::pin(self.until_removed(roster)));
        let exit = match self
            .unless_interrupted(select(Box::pin(self.serve(leader)), ended))
            .await
        {
            Ok(Either::Left((served, _))) => served.map(|()| Exit::Stop),
            Ok(Either::Right((ended, _))) => Ok(ended.factor_first().0),
            Err(exit) => Ok(exit),
        };
        self.member_urls.extend(roster.member_urls());
        exit
    }

    /// Keeps the handlers for this member's current role installed.
    async fn serve(&self, leader: &Leader<E>) -> Result<()> {
        let (mut instances, mut follows) = (leader.member.watch_active_pd(), true);
        loop {
            let instance = instances.borrow_and_update().clone();
            match &instance {
                Some(instance) => {
                    // This fails if the member has just lost the leadership.
                    if let Err(error) = self.lead(instance, leader).await {
                        tracing::warn!(%error, "failed to serve as PD leader");
                        self.runtime.timer.sleep(RETRY_INTERVAL).await;
                        continue;
                    }
                }
                // Replacing the follower's handlers would close its connections.
                None if follows => {}
                None => {
                    leader.roster.set_serving(None);
                    self.follow(&leader.roster)?;
                }
            }
            follows = instance.is_none();
            let maintenance = async {
                match &instance {
                    Some(instance) => leader.maintain(instance, self.options.replaces_lost).await,
                    None => pending().await,
                }
            };
            match select(Box::pin(instances.changed()), Box::pin(maintenance)).await {
                Either::Left((Err(_), _)) => return Ok(()),
                Either::Left((Ok(()), _)) => {}
                Either::Right((never, _)) => match never {},
            }
        }
    }

    async fn lead(&self, instance: &Arc<PdInstance>, leader: &Leader<E>) -> Result<()> {
        let roster = &leader.roster;
        leader.finish_removals().await?;
        self.configure(instance).await?;
        let term = roster.status().await.ok_or(Error::Stopped)?.hard_state.term;
        let joining = leader.clone();
        let join_requests =
            registration::service(move |request| joining.clone().register(request).boxed());
        let frontend = Frontend {
            config: self.options.config.clone(),
            env: Arc::clone(&self.env),
            group: Arc::new(leader.clone()),
            more: vec![join_requests, local_api::hello_service(roster)],
        };
        self.install_leader(frontend, instance, roster).await?;
        let (admitting, instance) = (leader.clone(), Arc::downgrade(instance));
        let admits = move |store_id| {
            instance
                .upgrade()
                .is_some_and(|it| admitting.admits(&it, store_id))
        };
        roster.set_serving(Some((term, Arc::new(admits))));
        Ok(())
    }
}
