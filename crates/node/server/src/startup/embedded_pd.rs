//! Starts the embedded PD server. It is a member of the PD group while the group wants one more,
//! and otherwise forwards calls to the leader.

use engine_traits::KvEngine;
use node_config::EmbeddedPdConfig;
use pd_group::Host as _;

use super::Startup;
use super::reservation::{self, Reservation};
use crate::{Error, Result};

/// Opens the embedded PD server of a starting node.
pub(super) struct EmbeddedPd<'a> {
    pub(super) startup: &'a Startup<'a>,
}

impl EmbeddedPd<'_> {
    /// Starts the server. It completes when the server has found or founded its cluster.
    pub(super) async fn open<P: KvEngine>(&self, engine: P) -> Result<pd_group::Server> {
        let node = self.startup.node;
        let config = &self.startup.config.pd;
        let embedded = &config.embedded;

        // `pd` reports only "cannot bind"; reserving the address first yields the OS error.
        let reserved = Reservation::new("pd.embedded.addr", &embedded.addr);
        let is_alone = config.join.is_empty() && config.initial_cluster.is_empty();
        let reserved = match reserved {
            Err(error) if is_alone && node.cluster_file.identity().is_none() => {
                return Err(error);
            }
            reserved => reserved,
        };
        let advertised = first_set(&embedded.advertise_addr, &embedded.addr);
        let (listen, advertised) = match &reserved {
            Ok(it) => (
                it.addr().to_string(),
                reservation::advertised(advertised, it.addr()),
            ),
            Err(_) => (embedded.addr.clone(), advertised.to_owned()),
        };
        let advertised_peer = Some(&embedded.advertise_peer_addr).filter(|addr| !addr.is_empty());

        let pd_config = pd::PdConfig {
            name: self.name(&advertised),
            client_urls: vec![listen],
            advertise_client_urls: vec![advertised],
            peer_urls: advertised_peer
                .map(|addr| self.url(addr))
                .into_iter()
                .collect(),
            version: crate::COMPATIBLE_VERSION.to_owned(),
            git_hash: diagnostics::REVISION.to_owned(),
            gc_life_time: embedded.gc_life_time.0,
            gc_run_interval: embedded.gc_run_interval.0,
            gc_reclaim: embedded.gc_reclaim,
            separate_keyspaces: embedded.separate_keyspaces,
            memory: node.memory.pd.clone(),
            grpc_memory_quota: self.startup.config.memory_plan().pd_grpc(),
            etcd: self.startup.config.etcd_limits(),
            security: node.security.clone(),
            on_fatal: self.startup.on_fatal.clone(),
            ..pd::PdConfig::default()
        };

        let folder = node.data_dir.pd_member();
        let initial_members = config.initial_members();
        let options = pd_group::Options {
            listen_peer_urls: vec![self.url(&embedded.peer_addr)],
            join: config.join.iter().map(|addr| self.url(addr)).collect(),
            members_max: embedded.max_members,
            replaces_lost: true,
            initial_cluster: initial_members.map(|(_, addr)| self.url(addr)).collect(),
            waits_for_init: self.startup.config.waits_for_init(),
            force_new_cluster: embedded.force_new_cluster,
            settings: self.startup.config.initial_pd_settings(),
            host: Some(node.cluster_file.clone()),
            // Further servers of one machine need no addresses of their own for a PD that never
            // runs.
            defers_port: embedded.addr == EmbeddedPdConfig::default().addr,
            ..pd_group::Options::new(pd_config, engine, folder, self.startup.data_files())
        };

        let env = self.startup.threads.env();
        let opened = pd_group::Server::open(options, &node.runtime, env).await;
        let server = opened.map_err(|error| match reserved {
            Err(unbound) if !matches!(error, pd::Error::Refused(_)) => unbound,
            _ => Error::EmbeddedPd(error.to_string()),
        })?;
        let online = server.online_settings();
        node.controller
            .subscribe_prefix("pd.embedded.", move |config| {
                let embedded = &config.pd.embedded;
                online.set_gc(embedded.gc_life_time.0, embedded.gc_run_interval.0);
                online.set_etcd_limits(config.etcd_limits());
            });

        // Stores do not report this setting, so PD takes that of its own store for all of them.
        let online = server.online_settings();
        let max_key_size = node.controller.config().storage().max_key_size;
        online.set_max_key_size(max_key_size.0 as usize);
        node.controller
            .subscribe(&["storage.max-key-size"], move |config| {
                online.set_max_key_size(config.storage().max_key_size.0 as usize);
            });

        Ok(server)
    }

    /// Returns the URLs of `server` and of the other PD servers that it knows, each once.
    pub(super) fn endpoints(&self, server: &pd_group::Server) -> Vec<String> {
        let mut urls = Vec::new();
        let known = server.client_urls().iter().chain(server.member_urls());
        for url in known
            .chain(&self.startup.config.pd.join)
            .map(|addr| self.url(addr))
        {
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        urls
    }

    /// With the default name, the server names the member after its address.
    fn name(&self, advertised: &str) -> String {
        let embedded = &self.startup.config.pd.embedded;
        let own = [
            advertised,
            first_set(&embedded.advertise_peer_addr, &embedded.peer_addr),
        ];
        let listed = self
            .startup
            .config
            .pd
            .initial_members()
            .find(|(_, it)| own.contains(it));
        let default = pd::PdConfig::default().name;
        first_set(
            &embedded.name,
            listed.and_then(|(name, _)| name).unwrap_or(&default),
        )
        .to_owned()
    }

    fn url(&self, address: &str) -> String {
        let plain = address
            .split_once("://")
            .map_or(address, |(_, plain)| plain);
        format!("{}://{plain}", self.startup.node.security.scheme())
    }
}

fn first_set<'a>(value: &'a str, default: &'a str) -> &'a str {
    if value.is_empty() { default } else { value }
}
