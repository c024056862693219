//! A server without metadata. It looks for its cluster at the configured and the remembered URLs,
//! without a time limit, and then joins the group, or forwards calls to it until it is wanted.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use access::Policy;
use cluster_control::Error as CallError;
use data_files::Obsolete;
use engine_traits::KvEngine;
use futures::StreamExt as _;
use futures::future::{join, join_all, select};
use futures::stream::FuturesUnordered;
use kvproto::pdpb::GetMembersResponse;
use pd::metrics::HAS_LEADER;
use pd::{Backend, Error, Result};
use security::Gate;

use super::{Exit, Interruption, Running};
use crate::announcement::RETRY_INTERVAL;
use crate::channels::address;
use crate::directory::{self, Identity, file_error};
use crate::founding::{Decision, decide};
use crate::hello::Hello;
use crate::leader::conflict;
use crate::roster::Roster;
use crate::{address_claims, local_api, lost_writes, member_dir, startup_checks};

/// The interval at which a server that is not a member asks for the members and the leader.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Empty servers that all respond found their cluster within this time.
const FOUNDING_GRACE: Duration = Duration::from_secs(3);
/// The interval between the log lines that name the missing servers.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// The outcome of a search.
pub(super) enum Search {
    /// The members of an existing cluster.
    Existing(Box<GetMembersResponse>),
    /// This server is to found the cluster.
    Found,
}

impl<E: KvEngine> Running<E> {
    pub(super) async fn run_without_metadata(&mut self) -> Result<Exit> {
        let cluster_id = self.local.host_cluster_id().unwrap_or(0);
        let may_found = cluster_id == 0;

        if may_found && self.local.configured.is_empty() {
            if !self.local.waits_for_init {
                return self.found_cluster().await;
            }

            // `tikv-ctl init` must reach the server.
            self.open_for_clients()?;
        }

        // `tikv-ctl recover` must reach a server that keeps lost writes.
        let defers_port = self.options.defers_port && !lost_writes::is_kept(&self.options.engine)?;

        if !defers_port || !self.local.is_embedded() || self.is_listed() {
            // The address may be in use by another server of this machine. That matters only if
            // this one is to be a member, which opens the port again.
            let opened = self.open_for_clients();
            opened.or_else(|error| self.local.is_embedded().then_some(()).ok_or(error))?;
        }
        if may_found && !self.options.initial_cluster.is_empty() {
            self.open_for_clients()?;
            self.open_for_members()?;
        }
        *self.local.vote.lock() = std::fs::read_to_string(self.file("vote"))
            .ok()
            .filter(|it| !it.is_empty());
        let roster = self.serve_as(Identity {
            cluster_id,
            member_id: 0,
        })?;
        let known = match self
            .unless_interrupted(self.search(&roster, may_found))
            .await
        {
            Err(exit) => return Ok(exit),
            Ok(found) => match found? {
                Search::Found => return self.found_cluster().await,
                Search::Existing(known) => known,
            },
        };
        self.local.vote.lock().take();
        // It exists only if the server has taken part in a founding.
        let _ = Obsolete::MemberMarker.remove(&self.file("vote"));
        let cluster_id = known.get_header().get_cluster_id();
        let mut roster = self.serve_as(Identity {
            cluster_id,
            member_id: 0,
        })?;
        roster.set_told(Some(&known));
        if self.local.is_embedded() {
            if self.started.is_some() && self.local.store_id().is_none() {
                roster = self.check_new_server(&known)?;
            }
            self.report_started(&roster);
            if let Err(exit) = self.until_invited(&roster).await {
                return Ok(exit);
            }
        }
        self.open_for_clients()?;
        self.open_for_members()?;
        let member_id = self.runtime.rng.u64() | 1;
        member_dir::clear(&self.options.folder)?;
        directory::claim(
            &self.options.engine,
            Identity {
                cluster_id,
                member_id,
            },
        )?;
        tracing::info!(cluster_id, member_id, "joining PD group");
        self.member_urls = roster.member_urls();
        Ok(Exit::NextRole)
    }

    /// Founds the cluster. With TLS, one that is founded on `tikv-ctl init` enforces roles from its
    /// first request on. The other servers get the policy from this one.
    async fn found_cluster(&mut self) -> Result<Exit> {
        if self.local.waits_for_init {
            let gate = Gate::of(&self.options.config.security);
            gate.install(Policy::of_new_cluster())
                .map_err(Error::Refused)?;
        } else if self.has_address_of_member() {
            return Ok(Exit::Interrupted(Interruption::Displaced));
        }

        self.run_standalone().await
    }

    /// Returns whether a cluster that runs on this machine has a member at this server's address.
    fn has_address_of_member(&self) -> bool {
        let config = &self.options.config;
        let mut own_urls = config
            .advertise_client_urls
            .iter()
            .chain(&config.client_urls);

        own_urls.any(|url| address_claims::is_claimed(url))
    }

    /// Returns whether the configured URLs name this server's client address literally.
    fn is_listed(&self) -> bool {
        let config = &self.options.config;
        let mut own = config
            .advertise_client_urls
            .iter()
            .chain(&config.client_urls);
        own.any(|own| {
            self.local
                .configured
                .iter()
                .any(|url| address(url) == address(own))
        })
    }

    /// Installs the handlers of a server that is not a member, on the ports that are open.
    pub(super) fn serve_as(&self, identity: Identity) -> Result<Arc<Roster<E>>> {
        let roster = self.roster(identity)?;
        self.follow(&roster)?;
        if self.peers.is_some() {
            let grpc = pd::grpc_server(
                &self.options.config,
                pd::MESSAGE_BYTES_MAX,
                Arc::clone(&self.env),
            );
            let grpc = grpc
                .register_service(local_api::hello_service(&roster))
                .build();
            let grpc = grpc.map_err(|error| Error::Refused(format!("PD peer port: {error}")))?;
            self.replace_handlers(self.peers.as_ref(), Backend::new(grpc, pd::local_routes()));
        }
        Ok(roster)
    }

    /// Rejects a new server that could not run its member, before its store has registered.
    fn check_new_server(&mut self, known: &GetMembersResponse) -> Result<Arc<Roster<E>>> {
        if known.get_members().len() < self.options.members_max {
            self.open_for_clients()?;
            self.open_for_members()?;
        }
        let cluster_id = known.get_header().get_cluster_id();
        let roster = self.serve_as(Identity {
            cluster_id,
            member_id: 0,
        })?;
        roster.set_told(Some(known));
        match conflict(known.get_members(), &roster.me()).filter(|_| self.port.is_some()) {
            Some(reason) => Err(Error::Refused(reason)),
            None => Ok(roster),
        }
    }

    /// Searches until it finds the cluster of `roster`, or any cluster if the roster has none.
    pub(super) async fn search(&self, roster: &Roster<E>, may_found: bool) -> Result<Search> {
        let (clock, wanted) = (&self.runtime.clock, roster.identity.cluster_id);
        let (began, mut reminder) = (clock.now(), clock.now() + RETRY_INTERVAL);
        // The client URLs that the servers of an initial cluster have named.
        let mut learned = BTreeSet::from_iter(self.member_urls.iter().cloned());
        loop {
            let hello = roster.hello();
            learned.extend(hello.vote.clone().into_iter().chain(roster.hints()));
            let urls: BTreeSet<String> = self
                .local
                .seeds()
                .into_iter()
                .chain(learned.clone())
                .collect();
            let greetings = urls.iter().map(|url| hello.send(&self.local.channels, url));
            let responses = join_all(greetings).await;
            let responses: BTreeMap<_, _> = urls.iter().zip(responses).collect();
            let hellos = || {
                responses
                    .values()
                    .flatten()
                    .filter(|it| it.nonce != hello.nonce)
            };
            let clusters = hellos().filter(|it| it.cluster_id != 0 && !it.member_urls.is_empty());
            let ids: BTreeSet<u64> = clusters.clone().map(|it| it.cluster_id).collect();
            if let Some(cluster_id) = choose(&ids, wanted)? {
                let urls = clusters
                    .filter(|it| it.cluster_id == cluster_id)
                    .flat_map(|it| it.member_urls.clone());
                if let Some(known) = self.members_of(cluster_id, urls.collect()).await {
                    return Ok(Search::Existing(Box::new(known)));
                }
            } else if may_found
                && roster.displaced_cluster().is_none()
                && self.take_part(&hello, &responses)?
            {
                return Ok(Search::Found);
            }

            for url in &self.local.configured {
                if responses.get(url) == Some(&Err(CallError::Unimplemented)) {
                    startup_checks::reject_foreign_pd(url, wanted, &self.local.channels).await?;
                }
            }

            let mut failures = responses
                .iter()
                .filter_map(|(url, it)| Some((url, it.as_ref().err()?)));
            if responses
                .values()
                .all(|it| *it == Err(CallError::Unimplemented))
                && let Some((url, _)) = failures.next()
            {
                return Err(Error::Refused(format!(
                    "{url} is not the client port of PD: join the address that clients use, by default port 2379"
                )));
            }
            learned.extend(
                hellos()
                    .filter(|it| it.cluster_id == 0)
                    .flat_map(|it| it.client_urls.clone()),
            );
            // Servers that all respond are about to found the cluster, unless they stay so.
            let is_overdue = clock.now() > began + FOUNDING_GRACE;
            if clock.now() >= reminder && (is_overdue || responses.values().any(|it| it.is_err())) {
                reminder = clock.now() + REMINDER_INTERVAL;
                let missing: Vec<_> = failures
                    .map(|(url, error)| format!("{url}: {error}"))
                    .collect();
                let only_joins = !self.options.join.is_empty() && !self.is_listed();
                let hint = match (wanted, roster.displaced_cluster()) {
                    (0, None) if only_joins => "start a server of the cluster to join",
                    (0, None) if hello.awaits_init => {
                        "if this is a new cluster, and not one that has lost its data, run: tikv-ctl init; to replace TiKV's PD, run: tikv-ctl take-over"
                    }
                    (0, None) => "a new cluster needs all servers of its initial list",
                    (0, Some(_)) => {
                        "servers of an existing cluster look for PD here; join them with --join, or, if their PD has lost its quorum, run on them: tikv-ctl recover"
                    }
                    _ => "if all PD data is lost, run: tikv-ctl recover",
                };
                tracing::warn!(?missing, hint, "waiting for other PD servers");
            }
            self.runtime.timer.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Takes part in founding a cluster, if the configured URLs include this server or there are
    /// none. Returns whether it is the founder.
    fn take_part(
        &self,
        me: &Hello,
        responses: &BTreeMap<&String, cluster_control::Result<Hello>>,
    ) -> Result<bool> {
        if self.local.configured.is_empty() {
            return Ok(!me.awaits_init);
        }

        let configured = BTreeSet::from_iter(&self.local.configured).into_iter();
        let (mut empty, mut missing) = (BTreeMap::new(), 0);
        for url in configured {
            let is_own = me
                .client_urls
                .iter()
                .chain(&me.peer_urls)
                .any(|it| address(it) == address(url));
            match responses
                .get(url)
                .and_then(|it| it.as_ref().ok())
                .or(is_own.then_some(me))
            {
                Some(hello) if hello.cluster_id == 0 => drop(empty.insert(hello.nonce, hello)),
                _ => missing += 1,
            }
        }
        let Some(name) = me
            .client_urls
            .first()
            .filter(|_| empty.contains_key(&me.nonce))
        else {
            return Ok(false);
        };

        // A vote is no permission: it may be left from the founding of a cluster that is lost.
        if empty.values().all(|hello| hello.awaits_init) {
            return Ok(false);
        }

        let votes = empty
            .values()
            .filter_map(|it| Some((it.client_urls.first()?.as_str(), it.vote.as_deref())));
        let votes: Vec<_> = votes.collect();

        match decide(name, &votes, empty.len() + missing) {
            Decision::Vote(vote) => {
                let path = self.file("vote");
                let written = std::fs::File::create(&path).and_then(|mut file| {
                    file.write_all(vote.as_bytes())?;
                    file.sync_all()
                });
                written.map_err(|error| file_error(&path, &error))?;
                *self.local.vote.lock() = Some(vote.to_owned());
                Ok(false)
            }
            decision => Ok(decision == Decision::Found),
        }
    }

    /// Returns the first member list of the cluster that names a leader, or else any.
    async fn members_of(
        &self,
        cluster_id: u64,
        urls: BTreeSet<String>,
    ) -> Option<GetMembersResponse> {
        let mut calls: FuturesUnordered<_> = urls
            .iter()
            .map(|url| self.local.channels.members_if_reachable(url))
            .collect();
        let mut any = None;
        while let Some(response) = calls.next().await {
            match response
                .ok()
                .filter(|it| it.get_header().get_cluster_id() == cluster_id)
            {
                Some(known) if known.has_leader() => return Some(known),
                known => any = any.or(known),
            }
        }
        any
    }

    /// Follows the members and the leader until the leader wants this server to join.
    async fn until_invited(&mut self, roster: &Arc<Roster<E>>) -> std::result::Result<(), Exit> {
        let (mut is_admitted, mut last) = (self.local.is_admitted.subscribe(), String::new());
        loop {
            let may_join = *is_admitted.borrow_and_update();
            if self.unless_interrupted(self.poll(roster)).await? && may_join {
                match self
                    .open_for_clients()
                    .and_then(|()| self.open_for_members())
                {
                    Ok(()) => return Ok(()),
                    Err(error) if error.to_string() != last => {
                        last = error.to_string();
                        tracing::warn!(%error, "failed to start an embedded PD member to complete the PD group");
                    }
                    Err(_) => {}
                }
            }
            self.local
                .is_settled
                .send_if_modified(|it| may_join && !std::mem::replace(it, true));

            // If the members have lost their data, a greeting keeps them from founding a cluster.
            let greeting = async {
                if roster.leader().await.is_none() {
                    roster.greet(&[]).await;
                }
            };
            let pause = Box::pin(join(greeting, self.runtime.timer.sleep(POLL_INTERVAL)));
            self.unless_interrupted(async {
                drop(select(pause, Box::pin(is_admitted.changed())).await)
            })
            .await?;
        }
    }

    /// Updates the members and the leader. Returns whether this server is to join the group.
    async fn poll(&self, roster: &Roster<E>) -> bool {
        let (cluster_id, mine) = (roster.identity.cluster_id, roster.me().take_client_urls());
        let leader = roster
            .leader()
            .await
            .map(|mut it| it.take_client_urls().into_vec());
        let mut known = self
            .members_of(cluster_id, leader.into_iter().flatten().collect())
            .await;
        if !known.as_ref().is_some_and(GetMembersResponse::has_leader) {
            roster.set_told(None);
            let urls = [roster.member_urls(), self.local.seeds(), roster.hints()]
                .concat()
                .into_iter();
            known = self
                .members_of(cluster_id, urls.filter(|it| !mine.contains(it)).collect())
                .await;
        }
        // Servers that are not members would confirm a dead leader to each other for ever.
        let url = known
            .as_ref()
            .and_then(|it| it.get_leader().get_client_urls().first());
        let response = match url {
            Some(url) => roster.hello().send(&self.local.channels, url).await,
            None => Err(CallError::Unreachable(String::new())),
        };
        let is_led = matches!(&response, Ok(hello) if hello.leads_in.is_some());
        known
            .iter_mut()
            .filter(|_| !is_led)
            .for_each(GetMembersResponse::clear_leader);
        roster.set_told(known.as_ref());
        HAS_LEADER.set(is_led.into());

        let is_invited = response.is_ok_and(|hello| hello.invites);

        // A server that keeps lost writes stays out of the group.
        is_invited && matches!(lost_writes::is_kept(&self.options.engine), Ok(false))
    }
}

/// Returns the cluster to join among those that have responded. `wanted` is 0 for a new server.
fn choose(found: &BTreeSet<u64>, wanted: u64) -> Result<Option<u64>> {
    match (found.first(), found.len()) {
        _ if found.contains(&wanted) => Ok(Some(wanted)),
        (None, _) => Ok(None),
        (Some(id), 1) if wanted == 0 => Ok(Some(*id)),
        (Some(_), _) if wanted == 0 => Err(Error::Refused(format!(
            "the servers to join belong to different clusters, {found:?}; list only those of one"
        ))),
        (Some(id), _) => Err(Error::Refused(format!(
            "the data directory belongs to cluster {wanted}, but PD belongs to cluster {id}; use the PD of cluster {wanted}, or another data directory; keep this one, which may have the only copy of its data"
        ))),
    }
}
