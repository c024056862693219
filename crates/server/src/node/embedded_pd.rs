//! The placement driver that a server runs itself: from its start on, or from the moment at which a place among the others
//! becomes free.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_traits::KvEngine;
use futures::future::{Either, select};
use grpcio::Environment;
use kv::OnFatal;
use runtime::{Runtime, Shutdown};
use security::Security;

use crate::config::Config;
use crate::engines::OpenPd;
use crate::net::{self, Reservation};
use crate::node_state::NodeState;
use crate::{Error, Result};

/// Between two looks for a free place.
const LOOK: Duration = Duration::from_secs(5);

/// What it takes to run one.
pub(super) struct EmbeddedPd {
    pub(super) config: Config,
    pub(super) security: Security,
    pub(super) runtime: Runtime,
    /// Of the server, which ends with it.
    pub(super) env: Weak<Environment>,
    pub(super) state: Arc<NodeState>,
    pub(super) on_fatal: OnFatal,
    /// For the metadata.
    pub(super) folder: PathBuf,
    /// For what it needs as one of several.
    pub(super) member_folder: PathBuf,
}

impl EmbeddedPd {
    /// Starts it beside those at `join`, if there are any.
    pub(super) async fn open<P: KvEngine>(
        &self,
        engine: P,
        join: &[String],
    ) -> Result<pd::Result<pd_group::Server>> {
        let embedded = &self.config.pd.embedded;
        // pd says only "cannot bind"; this says why.
        let reserved = Reservation::new("pd.embedded.addr", &embedded.addr)?;
        let advertised = match embedded.advertise_addr.as_str() {
            "" => &embedded.addr,
            set => set,
        };
        let told = Some(&embedded.advertise_peer_addr).filter(|told| !told.is_empty());
        let options = pd_group::Options {
            config: pd::PdConfig {
                name: match join.is_empty() {
                    true => pd::PdConfig::default().name,
                    // Members have different names.
                    false => format!("pd-{}", net::advertised(advertised, reserved.addr())),
                },
                client_urls: vec![reserved.addr().to_string()],
                advertise_client_urls: vec![net::advertised(advertised, reserved.addr())],
                peer_urls: told.map(|told| self.url(told)).into_iter().collect(),
                version: crate::COMPATIBLE_VERSION.to_owned(),
                gc_life_time: embedded.gc_life_time.0,
                gc_run_interval: embedded.gc_run_interval.0,
                gc_reclaim: embedded.gc_reclaim,
                separate_keyspaces: embedded.separate_keyspaces,
                etcd: embedded.etcd.limits(),
                security: self.security.clone(),
                on_fatal: self.on_fatal.clone(),
                ..pd::PdConfig::default()
            },
            listen_peer_urls: vec![self.url(&embedded.peer_addr)],
            join: join.iter().map(|it| self.url(it)).collect(),
            engine,
            folder: self.member_folder.clone(),
            members_max: embedded.max_members,
            replaces_lost: true,
        };
        let opened = pd_group::Server::open(options, &self.runtime, self.env()?).await;
        if let Ok(server) = &opened {
            let online = server.online_settings();
            let controller = self.state.config();
            controller.register_below("pd.embedded.", move |config| {
                let embedded = &config.pd.embedded;
                online.set_gc(embedded.gc_life_time.0, embedded.gc_run_interval.0);
                online.set_etcd_limits(embedded.etcd.limits());
            });
        }
        Ok(opened)
    }

    fn url(&self, address: &str) -> String {
        let plain = address
            .split_once("://")
            .map_or(address, |(_, plain)| plain);
        format!("{}://{plain}", self.security.scheme())
    }

    fn env(&self) -> Result<Arc<Environment>> {
        let ended = || Error::EmbeddedPd("the server stops".to_owned());
        self.env.upgrade().ok_or_else(ended)
    }
}

/// A server without a placement driver, because there were enough when it started, or because its own was removed.
pub(super) struct Spare<P> {
    pub(super) pd: EmbeddedPd,
    pub(super) open: OpenPd<P>,
    /// Where placement drivers of the cluster can be asked.
    pub(super) others: Vec<String>,
}

impl<P: KvEngine> Spare<P> {
    /// Waits until there are fewer placement drivers than there should be, and runs one. None when `stop` comes first.
    pub(super) async fn take_place(mut self, stop: Shutdown) -> Option<pd_group::Server> {
        let timer = self.pd.runtime.timer.clone();
        let mut last = String::new();
        loop {
            let attempt = Box::pin(async {
                timer.sleep(LOOK).await;
                self.attempt().await
            });
            match select(stop.wait(), attempt).await {
                Either::Left(_) => return None,
                Either::Right((Ok(Some(server)), _)) => {
                    tracing::info!("runs a placement driver from now on: there were too few");
                    return Some(server);
                }
                Either::Right((Ok(None), _)) => {}
                Either::Right((Err(error), _)) => {
                    let error = error.to_string();
                    if error != last {
                        tracing::warn!(
                            error,
                            "cannot run a placement driver, though there are too few"
                        );
                        last = error;
                    }
                }
            }
        }
    }

    async fn attempt(&mut self) -> Result<Option<pd_group::Server>> {
        let pd = &self.pd;
        let refused = |error: pd::Error| Error::EmbeddedPd(error.to_string());
        let (security, env) = (pd.security.clone(), pd.env()?);
        let members = pd_group::members_at(&self.others, security, &env, &pd.runtime).await;
        let members = members.map_err(refused)?;
        let urls = members.iter().flat_map(|it| it.get_client_urls());
        let urls: Vec<String> = urls.cloned().collect();
        if members.len() >= pd.config.pd.embedded.max_members || urls.is_empty() {
            return Ok(None);
        }
        self.others = urls;
        // What is left there is of a member that was removed, or of an attempt.
        for folder in [&pd.folder, &pd.member_folder] {
            if let Err(error) = std::fs::remove_dir_all(folder)
                && error.kind() != std::io::ErrorKind::NotFound
            {
                return Err(Error::DataDir {
                    path: folder.clone(),
                    reason: format!("cannot be removed: {error}"),
                });
            }
        }
        let engine = (self.open)(&pd.folder)?;
        let opened = pd.open(engine, &self.others).await?;
        opened.map(Some).map_err(refused)
    }
}
