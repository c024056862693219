//! The connection to a cluster, and what its stores are capable of.

use api_version::ApiVersion;
use client::ToolClient;
use cluster_control::encryption::{BACKUP_NEEDS_KEY, backups_need_key};
use cluster_control::settings::settings_of;
use futures::executor::block_on;
use kvproto::metapb::Store;
use pd_client::{PdClient as _, may_have_tikv_store};

use crate::keys::Keys;
use crate::{Error, KeyKind, Location, Monitor, Result};

/// A connection to a cluster, on which jobs run.
pub struct Cluster {
    pub(crate) client: ToolClient,
    pub(crate) monitor: Monitor,
    pub(crate) api_version: ApiVersion,
    /// The stores that were no tombstones at the time of the connection.
    stores: Vec<Store>,
}

impl Cluster {
    /// Connects to the PD of `config`. A keyspace in it confines the jobs to that keyspace. A job
    /// fails after six times its timeout without progress.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if no PD leader is found, and [`Error::UnknownApiVersion`] if all
    /// stores are TiKV's.
    pub fn connect(config: client::Config, monitor: Monitor) -> Result<Cluster> {
        Cluster::open(config, monitor, None)
    }

    /// Like [`connect`](Self::connect), with the API version to assume if no store registers one.
    pub fn connect_as(
        config: client::Config,
        monitor: Monitor,
        api_version: ApiVersion,
    ) -> Result<Cluster> {
        Cluster::open(config, monitor, Some(api_version))
    }

    fn open(
        config: client::Config,
        monitor: Monitor,
        assumed: Option<ApiVersion>,
    ) -> Result<Cluster> {
        let client = block_on(ToolClient::connect(config)).map_err(|error| match error {
            client::Error::Unavailable(cause) => Error::Unavailable(cause),
            _ => Error::Invalid(error.to_string()),
        })?;

        let stores = block_on(client.pd().get_all_stores(true));
        let stores = stores.map_err(|error| Error::Unavailable(error.to_string()))?;

        let api_version = stores.iter().find_map(api_version_of).or(assumed);
        let api_version = api_version.ok_or(Error::UnknownApiVersion)?;
        if client.keyspace_name().is_some() && api_version != ApiVersion::V2 {
            return Err(Error::Invalid(
                "a keyspace needs a cluster with API V2".to_owned(),
            ));
        }

        Ok(Cluster {
            client,
            monitor,
            api_version,
            stores,
        })
    }

    /// Returns the API version of the cluster's stores.
    #[must_use]
    pub fn api_version(&self) -> ApiVersion {
        self.api_version
    }

    /// Returns the keys of a kind, unless the API version has none.
    pub(crate) fn keys(&self, kind: KeyKind) -> Result<Keys> {
        if kind == KeyKind::Txn && self.api_version == ApiVersion::V1ttl {
            return Err(Error::Invalid(
                "a cluster with TTL under API V1 has only raw keys".to_owned(),
            ));
        }

        Ok(Keys {
            kind,
            api_version: self.api_version,
        })
    }

    /// Fails if the stores would reject a backup or a log in `to` for the lack of a key. They would
    /// do so only after the destination has been reserved.
    pub(crate) fn check_has_key(&self, to: &Location) -> Result<()> {
        if !to.has_key() && backups_need_key(&self.stores) {
            return Err(Error::Invalid(BACKUP_NEEDS_KEY.to_owned()));
        }
        Ok(())
    }

    pub(crate) fn store_count(&self) -> usize {
        self.stores.len()
    }

    /// Returns the lowest version of all stores, without its protocol revision.
    pub(crate) fn version(&self) -> &str {
        let lowest = self.stores.iter().map(Store::get_version).min();
        let mut pieces = lowest.unwrap_or_default().split('+');
        pieces.next().unwrap_or_default()
    }

    pub(crate) fn computes_digests(&self) -> bool {
        !may_have_tikv_store(&self.stores)
    }

    /// A replica that lacks an ingested file gets a snapshot. TiKV panics instead.
    pub(crate) fn ingests_with_a_quorum(&self) -> bool {
        !may_have_tikv_store(&self.stores)
    }
}

fn api_version_of(store: &Store) -> Option<ApiVersion> {
    let settings = settings_of(store);
    let version = settings.get("storage.api-version")?;
    let has_ttl = settings.get("storage.enable-ttl")?;

    Some(match (version.as_str(), has_ttl.as_str()) {
        ("2", _) => ApiVersion::V2,
        (_, "true") => ApiVersion::V1ttl,
        _ => ApiVersion::V1,
    })
}
