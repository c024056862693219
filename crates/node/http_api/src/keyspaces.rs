//! The connection to the cluster, and a client for each keyspace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Gateway, GroupCommitter, ToolClient};
use futures::future::join_all;
use parking_lot::Mutex;
use runtime::{Instant, Runtime};

use crate::error::{Code, Result, invalid};
use crate::limits::CLUSTER_TIMEOUT;
use crate::records::{DeadlineQueue, RecordLimits, Records, Sweeper};
use crate::txn::KeyTurns;
use crate::watch::SharedFeeds;

const DEFAULT_KEYSPACE: &str = "DEFAULT";

/// PD is asked again after this time, so that a disabled keyspace is noticed.
const LOOKUP_TTL: Duration = Duration::from_secs(5);

/// Whether a cluster has keyspaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLayout {
    /// API V1.
    Flat,
    /// API V2.
    Keyspaces,
}

/// The keys that a request acts on.
pub(crate) struct Keyspace {
    pub(crate) gateway: Gateway,
    pub(crate) group_committer: GroupCommitter,
    pub(crate) feeds: SharedFeeds,
    pub(crate) turns: KeyTurns,
    pub(crate) records: Arc<Records>,
    pub(crate) deadlines: Arc<DeadlineQueue>,
}

struct Lookup {
    keyspace_id: u32,
    expires_at: Instant,
}

/// The API's connection to its cluster.
pub struct Keyspaces {
    connection: Arc<ToolClient>,
    layout: KeyLayout,
    records: Arc<Records>,
    sweeper: Sweeper,
    /// By name. Only keyspaces that exist get an entry.
    lookups: Mutex<BTreeMap<String, Lookup>>,
    /// By id, which is `None` in a cluster without keyspaces.
    opened: Mutex<BTreeMap<Option<u32>, Arc<Keyspace>>>,
}

impl Keyspaces {
    /// The timeout that the connection must have.
    pub const TIMEOUT: Duration = CLUSTER_TIMEOUT;

    /// Serves the keyspaces of the cluster behind `connection`.
    #[must_use]
    pub fn new(connection: ToolClient, layout: KeyLayout, limits: RecordLimits) -> Keyspaces {
        let connection = Arc::new(connection);

        Keyspaces {
            records: Arc::new(Records::new(connection.clone(), limits)),
            sweeper: Sweeper::new(),
            connection,
            layout,
            lookups: Mutex::default(),
            opened: Mutex::default(),
        }
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        self.connection.runtime()
    }

    /// Returns the keyspace that a request names, or the default one.
    pub(crate) async fn get(&self, name: Option<&str>) -> Result<Arc<Keyspace>> {
        let keyspace_id = match (self.layout, name) {
            (KeyLayout::Flat, None) => None,
            (KeyLayout::Flat, Some(_)) => {
                return Err(invalid("this cluster has no keyspaces: it runs API V1"));
            }
            (KeyLayout::Keyspaces, _) => Some(self.id_of(name.unwrap_or(DEFAULT_KEYSPACE)).await?),
        };

        Ok(self.open(keyspace_id))
    }

    /// Returns all keyspaces that are enabled.
    pub(crate) async fn all(&self) -> Result<Vec<Arc<Keyspace>>> {
        if self.layout == KeyLayout::Flat {
            return Ok(vec![self.open(None)]);
        }

        let ids = self.connection.enabled_keyspace_ids().await?;
        Ok(ids.into_iter().map(|id| self.open(Some(id))).collect())
    }

    /// Deletes the keys that expire, until it is dropped.
    pub(crate) async fn sweep(&self) {
        self.sweeper.run(self).await;
    }

    fn open(&self, keyspace_id: Option<u32>) -> Arc<Keyspace> {
        let open = || {
            let client = self.connection.in_keyspace(keyspace_id);

            Arc::new(Keyspace {
                gateway: Gateway(client.clone()),
                records: self.records.clone(),
                deadlines: self.sweeper.queue_of(Gateway(client.clone())),
                group_committer: GroupCommitter::new(client),
                feeds: SharedFeeds::new(),
                turns: KeyTurns::new(self.runtime().timer.clone()),
            })
        };
        let mut opened = self.opened.lock();
        opened.entry(keyspace_id).or_insert_with(open).clone()
    }

    async fn id_of(&self, name: &str) -> Result<u32> {
        let now = self.runtime().clock.now();

        // One request renews an expired entry. The others go on with it, also while PD is down.
        let mut last_id = None;
        if let Some(lookup) = self.lookups.lock().get_mut(name) {
            if now < lookup.expires_at {
                return Ok(lookup.keyspace_id);
            }

            lookup.expires_at = now + LOOKUP_TTL;
            last_id = Some(lookup.keyspace_id);
        }

        match self.connection.keyspace_id(name).await {
            Ok(keyspace_id) => {
                let lookup = Lookup {
                    keyspace_id,
                    expires_at: now + LOOKUP_TTL,
                };
                self.lookups.lock().insert(name.to_owned(), lookup);
                Ok(keyspace_id)
            }
            Err(client::Error::Rejected(rejection)) => {
                self.lookups.lock().remove(name);
                Err(Code::KeyspaceNotFound.because(rejection.message()))
            }
            Err(error) => last_id.ok_or_else(|| error.into()),
        }
    }

    /// Waits until the transactions that have ended have released their locks.
    pub(crate) async fn until_unlocked(&self) {
        let keyspaces = Vec::from_iter(self.opened.lock().values().cloned());

        let clients = keyspaces.iter().map(|keyspace| keyspace.gateway.0.clone());
        join_all(clients.map(client::Client::close)).await;
    }
}
