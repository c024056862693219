//! A standalone PD. Nothing is replicated, and it waits for no other server. On the first join
//! request its metadata is converted to that of a member (`directory`). Behind a fence, it only
//! waits for the request that lifts it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use cluster_control::encryption::{Protection, rejection_of_new_member};
use engine_traits::KvEngine;
use futures::future::{BoxFuture, Either, FutureExt as _, ready, select};
use grpcio::{RpcStatus, RpcStatusCode};
use kvproto::pdpb;
use parking_lot::Mutex;
use pd::{Error, Frontend, Group, PdInstance, Result};
use pd_etcd::meta_store::EngineMetaStore;
use pd_health::MemberHealth;
use tokio::sync::Notify;

use super::{Exit, Running};
use crate::directory::{self, Identity};
use crate::fence::{self, FenceRequest};
use crate::leader::{conflict, has_room};
use crate::registration::{self, permanent};
use crate::removed::REMOVED;
use crate::roster::Roster;
use crate::{local_api, member_dir, records};

/// Why a standalone PD stops serving.
enum Outcome {
    Exit(Exit),
    Fence(FenceRequest),
}

impl<E: KvEngine> Running<E> {
    pub(super) async fn run_standalone(&mut self) -> Result<Exit> {
        let engine = self.options.engine.clone();

        let store = EngineMetaStore::new(engine.clone());
        if fence::token(&store)?.is_some() {
            return self.run_fenced(&store).await;
        }

        let instance = Arc::new(PdInstance::start(
            &self.options.config,
            engine.clone(),
            &self.runtime,
        )?);
        self.open_for_clients()?;
        self.configure(&instance).await?;
        let roster = self.roster(Identity {
            cluster_id: instance.cluster_id(),
            member_id: instance.member_id(),
        })?;
        let outcome = match self.peers.is_some() && self.local.configured.len() > 1 {
            // The other servers of the initial cluster may know only the peer port.
            true => Outcome::Exit(Exit::NextRole),
            false => self.serve_standalone(&instance, &roster).await?,
        };
        roster.set_serving(None);
        if !matches!(outcome, Outcome::Exit(Exit::Stop)) {
            // Calls wait until this server serves in its next role.
            self.follow(&roster)?;
        }
        instance.stopped().await;
        drop(instance);

        let exit = match outcome {
            Outcome::Exit(exit) => exit,
            Outcome::Fence(request) => {
                request.apply(&store, &self.runtime.clock).await;
                return Ok(Exit::NextRole);
            }
        };

        if matches!(exit, Exit::NextRole) {
            roster.set_me(self.member_info(roster.identity.member_id)?);
            member_dir::clear(&self.options.folder)?;
            directory::convert(&engine, &roster.me())?;
        }
        Ok(exit)
    }

    /// Waits until the fence is lifted.
    async fn run_fenced(&mut self, store: &EngineMetaStore<E>) -> Result<Exit> {
        self.open_for_clients()?;

        // The other servers of the initial cluster look for this one at its peer port.
        if self.options.initial_cluster.len() > 1 {
            self.open_for_members()?;
        }

        let cluster_id = fence::read_number(store, directory::CLUSTER_ID)?;
        let roster = self.serve_as(Identity {
            cluster_id: cluster_id.expect("an engine without a cluster id is new"),
            member_id: 0,
        })?;
        self.report_started(&roster);
        self.local.is_settled.send_replace(true);
        tracing::warn!(reason = fence::REASON, "PD does not serve");

        while fence::token(store)?.is_some() {
            let next_request = self.local.fence_requests.next();

            match self.unless_interrupted(next_request).await {
                Ok(request) => request.apply(store, &self.runtime.clock).await,
                Err(exit) => return Ok(exit),
            }
        }
        Ok(Exit::NextRole)
    }

    /// Serves until another server asks to join and the peer port is open, or PD is to be fenced.
    async fn serve_standalone(
        &mut self,
        instance: &Arc<PdInstance>,
        roster: &Arc<Roster<E>>,
    ) -> Result<Outcome> {
        roster.set_seeds(vec![roster.me()]);
        let (weak, me, max) = (
            Arc::downgrade(instance),
            Arc::downgrade(roster),
            self.options.members_max,
        );
        let admits = move |store_id| {
            let both = weak.upgrade().zip(me.upgrade());
            both.is_some_and(|(instance, it)| has_room(&instance, &[it.me()], store_id, max))
        };
        roster.set_serving(Some((0, Arc::new(admits))));
        let alone = Arc::new(Alone {
            roster: Arc::clone(roster),
            instance: Arc::downgrade(instance),
            protection: self.options.protection,
            wanted: Notify::new(),
            error: Mutex::default(),
        });
        let frontend = Frontend {
            config: self.options.config.clone(),
            env: Arc::clone(&self.env),
            group: Arc::clone(&alone) as _,
            more: vec![alone.join_service(), local_api::hello_service(roster)],
        };
        self.install_leader(frontend, instance, roster).await?;
        self.report_started(roster);
        self.local.is_settled.send_replace(true);
        loop {
            let fence_request = Box::pin(self.local.fence_requests.next());
            let join_request = Box::pin(alone.wanted.notified());

            match self
                .unless_interrupted(select(fence_request, join_request))
                .await
            {
                Err(exit) => return Ok(Outcome::Exit(exit)),
                Ok(Either::Left((request, _))) => return Ok(Outcome::Fence(request)),
                Ok(Either::Right(_)) => {}
            }

            let Err(error) = self.open_for_members() else {
                return Ok(Outcome::Exit(Exit::NextRole));
            };
            if alone.error.lock().replace(error.to_string()).is_none() {
                tracing::error!(%error, "failed to open the PD peer port, other members cannot join");
            }
        }
    }
}

/// The group of a standalone PD.
struct Alone<E: KvEngine> {
    roster: Arc<Roster<E>>,
    instance: Weak<PdInstance>,
    /// How this server writes its files.
    protection: Option<Protection>,
    /// Notified of each valid join request.
    wanted: Notify,
    /// The reason why joining is impossible.
    error: Mutex<Option<String>>,
}

impl<E: KvEngine> Alone<E> {
    fn join_service(self: &Arc<Self>) -> grpcio::Service {
        let alone = Arc::downgrade(self);
        registration::service(move |request| {
            let stopped = || RpcStatus::new(RpcStatusCode::UNAVAILABLE);
            ready(Err(alone
                .upgrade()
                .map_or_else(stopped, |it| it.respond(&request))))
            .boxed()
        })
    }

    /// Every check comes first, because the conversion to a member cannot be undone.
    fn respond(&self, request: &pdpb::GetMembersResponse) -> RpcStatus {
        if let Err(status) = registration::check_cluster(request, self.roster.identity.cluster_id) {
            return status;
        }
        let candidate = request.get_members().first().cloned().unwrap_or_default();
        if records::has_left(self.roster.engine(), candidate.get_member_id()) == Ok(true) {
            return permanent(REMOVED.to_owned());
        }
        if let Some(reason) = conflict(&[self.roster.me()], &candidate) {
            return permanent(reason);
        }

        let Some(instance) = self.instance.upgrade() else {
            return RpcStatus::new(RpcStatusCode::UNAVAILABLE);
        };
        if let Some(reason) = rejection_of_new_member(request, self.protection, &instance.stores())
        {
            return permanent(reason);
        }

        self.wanted.notify_one();
        let ready = "PD is preparing to accept members: retry the request".to_owned();
        RpcStatus::with_message(
            RpcStatusCode::UNAVAILABLE,
            self.error.lock().clone().unwrap_or(ready),
        )
    }
}

impl<E: KvEngine> Group for Alone<E> {
    fn members(&self) -> Result<Vec<pdpb::Member>> {
        Ok(vec![self.roster.me()])
    }

    fn remove(&self, _: u64) -> BoxFuture<'static, Result<()>> {
        self.hand_over(None)
    }

    fn hand_over(&self, _: Option<u64>) -> BoxFuture<'static, Result<()>> {
        ready(Err(Error::Refused("PD has only one member".to_owned()))).boxed()
    }

    fn probe(&self) -> BoxFuture<'static, Vec<MemberHealth>> {
        let mut health = MemberHealth::new(self.roster.me());
        health.is_insecure = self.roster.local.is_insecure;
        health.is_plain = self
            .roster
            .local
            .protection
            .is_some_and(Protection::is_plain);

        ready(vec![health]).boxed()
    }

    fn protections(&self) -> BTreeMap<u64, Option<Protection>> {
        self.roster.protections()
    }

    fn displaced_cluster(&self) -> Option<u64> {
        self.roster.displaced_cluster()
    }
}
