//! The checks of a starting store against the other stores. They precede every change to the
//! cluster, and the opening of the store's regions.

use std::path::Path;
use std::sync::Arc;

use cluster_control::access_policy::CHECKS_ROLES;
use cluster_control::encryption::{Protection, rejection_of_new_store};
use cluster_control::extension::StoreProfile;
use cluster_control::settings::{self, Conflict};
use grpcio::Environment;
use kvproto::metapb::Store;
use node_config::Config;
use pd_client::PdClient;
use pd_core::stores::is_gone;
use pd_core::version::{UPGRADE_STEP, is_outdated};
use security::Security;

use super::duplicate_store::is_running_at;
use crate::{Error, Result};

/// Returns the settings that must be the same on all stores, the URLs of the embedded PD, and how
/// the store encrypts.
pub(super) fn profile(config: &Config, pd_server: Option<&pd_group::Server>) -> StoreProfile {
    let (storage, raft) = (&config.storage, &config.raftstore);
    let api_version = if storage.format() == api_version::ApiVersion::V2 {
        2
    } else {
        1
    };
    let has_ttl = storage.format() != api_version::ApiVersion::V1;
    let shared = [
        ("storage.api-version", api_version.to_string()),
        ("storage.enable-ttl", has_ttl.to_string()),
        (
            "raftstore.raft-base-tick-interval",
            raft.raft_base_tick_interval.to_string(),
        ),
        (
            "raftstore.raft-election-timeout-ticks",
            raft.raft_election_timeout_ticks.to_string(),
        ),
        (settings::STORE_LIVENESS, raft.store_liveness.to_string()),
        (CHECKS_ROLES, true.to_string()),
    ];
    let members = pd_server.map(|_| {
        (
            settings::MAX_MEMBERS,
            config.pd.embedded.max_members.to_string(),
        )
    });

    let at_rest = &config.security.encryption;
    let protection = Protection::of_settings(at_rest.is_enabled(), at_rest.allow_plaintext_data);

    StoreProfile {
        settings: shared
            .into_iter()
            .chain(members)
            .map(|(key, value)| (key.to_owned(), value))
            .collect(),
        can_host_pd: pd_server.is_some(),
        pd_urls: pd_server
            .map(|it| it.client_urls().to_vec())
            .unwrap_or_default(),
        protection: Some(protection),
        backups_need_key: at_rest.backups_need_key(),
    }
}

/// Adds the remedy to PD's rejection of this server's version.
pub(super) fn explain(error: Error) -> Error {
    let Error::Pd(pd_client::Error::OlderThanCluster { cluster_version }) = &error else {
        return error;
    };

    let ours = crate::COMPATIBLE_VERSION;
    Error::Rejected(format!(
        "the cluster version is {cluster_version}, and this server, which is compatible with TiKV {ours}, can join only clusters of that minor version or an older one; \
         read docs/start/coming-from-tikv.md, and then lower it: pd-ctl config set cluster-version {ours}"
    ))
}

pub(super) struct Admission<'a> {
    pub(super) pd: &'a dyn PdClient,
    pub(super) security: &'a Security,
    pub(super) env: Arc<Environment>,
    pub(super) data_dir: &'a Path,
    pub(super) embeds_pd: bool,
}

impl Admission<'_> {
    /// Fails if `store` must not run in this cluster. A new store has id 0.
    pub(super) async fn check(&self, store: &Store) -> Result<()> {
        let mut stores = match self.pd.get_all_stores(false).await {
            Err(pd_client::Error::NotBootstrapped) => return Ok(()),
            stores => stores?,
        };
        let (id, known) = (
            store.get_id(),
            stores
                .iter()
                .find(|it| it.get_id() == store.get_id())
                .cloned(),
        );
        let unusable = |reason| {
            Err(Error::DataDir(data_dir::Error::Unusable {
                path: self.data_dir.to_owned(),
                reason,
            }))
        };
        if known.as_ref().is_some_and(is_gone) {
            return unusable(format!(
                "store {id} was removed from the cluster and is tombstone; to add the server again, start it with an empty data directory"
            ));
        }
        stores.retain(|it| !is_gone(it));

        // PD would reject the store too, but only after its directory has got an identity.
        if id == 0
            && let Some(reason) = rejection_of_new_store(store, &stores)
        {
            return Err(Error::Rejected(reason));
        }

        // A copy of the only store together with its PD is a separate cluster.
        if let Some(known) = known
            .as_ref()
            .filter(|_| !self.embeds_pd || stores.len() > 1)
            && self.runs(known).await
        {
            return unusable(format!(
                "it is a copy of the directory of store {id}, which runs at {}; to add a server, start it with an empty data directory",
                known.get_address()
            ));
        }
        for other in stores.iter().filter(|it| it.get_id() != id) {
            if self.runs_outdated(other).await? {
                return Err(Error::Rejected(format!(
                    "store {} at {} runs version {}, of a release before 0.1.4: {UPGRADE_STEP}",
                    other.get_id(),
                    other.get_address(),
                    other.get_version()
                )));
            }

            let is_shared = other.get_address() == store.get_address()
                || other.get_peer_address() == store.get_peer_address();
            if is_shared && self.runs(other).await {
                return Err(Error::Rejected(format!(
                    "duplicated store address: store {} runs at {}; use another address for --advertise-addr",
                    other.get_id(),
                    other.get_address()
                )));
            }
        }
        for Conflict {
            key,
            ours,
            theirs,
            other,
        } in settings::conflicts(store, &stores)
        {
            // A setting is changed by stopping all servers, and starting each with the new value.
            if known.is_none() || self.runs_with(other, &key, &theirs).await? {
                return Err(Error::Rejected(format!(
                    "{key} is {ours} on this server, but {theirs} in the cluster (store {} at {}); it must be the same on all servers: start this one with the --config of the others",
                    other.get_id(),
                    other.get_address()
                )));
            }
        }
        Ok(())
    }

    /// Returns whether `store` runs, and still has this value of a setting. A store that starts at
    /// the same time as this one may have registered a new value since PD listed it.
    async fn runs_with(&self, store: &Store, key: &str, value: &String) -> Result<bool> {
        if !self.runs(store).await {
            return Ok(false);
        }

        // A store registers before it serves, so PD has its current settings now.
        let (registered, _) = self.pd.get_store(store.get_id()).await?;
        Ok(settings::settings_of(&registered).get(key) == Some(value))
    }

    /// Returns whether `store` runs a release that is too old. A stopped one does not matter: it is
    /// upgraded before its next start, or PD rejects it.
    async fn runs_outdated(&self, store: &Store) -> Result<bool> {
        if !is_outdated(store) || !self.runs(store).await {
            return Ok(false);
        }

        // It may have been upgraded and started since PD listed it. It registers before it serves.
        let (registered, _) = self.pd.get_store(store.get_id()).await?;
        Ok(is_outdated(&registered))
    }

    async fn runs(&self, store: &Store) -> bool {
        is_running_at(
            store,
            self.pd.cluster_id(),
            self.security,
            Arc::clone(&self.env),
        )
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_version_names_the_remedy() {
        let explained = |rejection: pd_client::Error| explain(rejection.into()).to_string();

        let cluster_version = "9.0.0-beta.2".to_owned();
        let text = explained(pd_client::Error::OlderThanCluster { cluster_version });
        assert!(
            text.starts_with("the cluster version is 9.0.0-beta.2,"),
            "{text}"
        );
        assert!(text.ends_with("config set cluster-version 8.5.5"), "{text}");

        let other = pd_client::Error::StoreTombstone("store 1".to_owned());
        assert!(explained(other).ends_with("store is tombstone: store 1"));
    }
}
