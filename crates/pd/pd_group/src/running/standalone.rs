//! A standalone PD. Nothing is replicated, and it waits for no other server. On the first join
//! request its metadata is converted to that of a member (`directory`).

use std::sync::Arc;

use engine_traits::KvEngine;
use futures::future::{BoxFuture, FutureExt as _, ready};
use grpcio::{RpcStatus, RpcStatusCode};
use kvproto::pdpb;
use parking_lot::Mutex;
use pd::{Error, Frontend, Group, PdInstance, Result};
use tokio::sync::Notify;

use super::{Exit, Running};
use crate::directory::{self, Identity};
use crate::leader::{conflict, has_room};
use crate::registration::{self, permanent};
use crate::removed::REMOVED;
use crate::roster::Roster;
use crate::{local_api, member_dir, records};

impl<E: KvEngine> Running<E> {
    pub(super) async fn run_standalone(&mut self) -> Result<Exit> {
        let engine = self.options.engine.clone();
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
        let exit = match self.peers.is_some() && self.local.configured.len() > 1 {
            // The other servers of the initial cluster may know only the peer port.
            true => Exit::NextRole,
            false => self.serve_standalone(&instance, &roster).await?,
        };
        roster.set_serving(None);
        if !matches!(exit, Exit::Stop) {
            // Calls wait until this server serves in its next role.
            self.follow(&roster)?;
        }
        instance.stopped().await;
        drop(instance);
        if matches!(exit, Exit::NextRole) {
            roster.set_me(self.member_info(roster.identity.member_id)?);
            member_dir::clear(&self.options.folder)?;
            directory::convert(&engine, &roster.me())?;
        }
        Ok(exit)
    }

    /// Serves until another server asks to join and the peer port is open.
    async fn serve_standalone(
        &mut self,
        instance: &Arc<PdInstance>,
        roster: &Arc<Roster<E>>,
    ) -> Result<Exit> {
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
            wanted: Notify::new(),
            error: Mutex::default(),
        });
        let frontend = Frontend {
            config: self.options.config.clone(),
            env: Arc::clone(&self.env),
            group: Some(Arc::clone(&alone) as _),
            more: vec![alone.join_service(), local_api::hello_service(roster)],
        };
        self.install_leader(frontend, instance, roster).await?;
        self.report_started(roster);
        self.local.is_settled.send_replace(true);
        loop {
            if let Err(exit) = self.unless_interrupted(alone.wanted.notified()).await {
                return Ok(exit);
            }
            let Err(error) = self.open_for_members() else {
                return Ok(Exit::NextRole);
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

    fn displaced_cluster(&self) -> Option<u64> {
        self.roster.displaced_cluster()
    }
}
