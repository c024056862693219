//! Requests to a [`Trio`] whose regions split and move.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::client::{Client, Scan};
use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use futures::future::{try_join, try_join_all};
use grpcio::Environment;
use kvproto::pdpb;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::interval;

use super::{Trio, key};
use crate::client::connect;
use crate::random::Random;

/// Enough to saturate a store, without which it splits no region.
const HOT_READERS: usize = 64;
const HOT_KEYS: usize = 40_000;
/// All other keys of the hot range are deleted. A get would cost the client as much as the store,
/// which it could then not saturate on a small machine. A scan that skips deleted keys can.
const HOT_KEYS_PER_ROW: usize = 400;
const LOOK: Duration = Duration::from_millis(250);

/// A client of the cluster's PD.
struct Pd {
    client: pdpb::PdClient,
    endpoint: String,
    header: pdpb::RequestHeader,
}

impl Pd {
    async fn configure(&self, settings: Value) -> anyhow::Result<()> {
        let (address, body) = (self.endpoint.parse()?, settings.to_string());
        let set = test_cluster::request(address, "POST", "/pd/api/v1/config", &[], body.as_bytes());
        let response = set.await?;
        ensure!(
            response.status == 200,
            "PD rejected the settings: {response:?}"
        );
        Ok(())
    }

    /// Returns at most `limit` regions from the key `number` on.
    async fn scan(&self, number: usize, limit: i32) -> anyhow::Result<Vec<pdpb::Region>> {
        let mut request = pdpb::ScanRegionsRequest::default();
        request.set_header(self.header.clone());
        request.set_start_key(key(number));
        request.set_limit(limit);
        Ok(self
            .client
            .scan_regions_async(&request)?
            .await?
            .take_regions()
            .into())
    }
}

/// What has become of a hot range.
#[derive(Default)]
pub(crate) struct Spread {
    /// When each store first led a part of it.
    pub(crate) relieved: Option<Duration>,
    /// The last split or leader move, if each store has led a part since.
    pub(crate) last_change: Option<Duration>,
    pub(crate) regions: usize,
}

async fn write_hot_range(client: &Client) -> anyhow::Result<()> {
    let mut transaction = client.begin().await?;

    for number in 0..=HOT_KEYS {
        match number.is_multiple_of(HOT_KEYS_PER_ROW) {
            true => transaction.put(key(number), "value").await?,
            false => transaction.delete(key(number)).await?,
        }
    }

    transaction.commit().await?;
    Ok(())
}

impl Trio {
    fn pd(&self, env: &Arc<Environment>) -> anyhow::Result<Pd> {
        let first = self.members.values().next().context("no server")?;
        let endpoint = first
            .server
            .pd_endpoints()
            .pop()
            .context("no PD endpoint")?;
        let client = pdpb::PdClient::new(connect(env, &endpoint));
        let members = client.get_members(&pdpb::GetMembersRequest::default())?;
        let mut header = pdpb::RequestHeader::default();
        header.set_cluster_id(members.get_header().get_cluster_id());
        Ok(Pd {
            client,
            endpoint,
            header,
        })
    }

    /// Reads a range of keys without a pause for `length`, and watches its regions and leaders.
    pub(crate) fn spread_hot_range(
        &self,
        (tokio, env): (&Runtime, &Arc<Environment>),
        length: Duration,
    ) -> anyhow::Result<Spread> {
        let pd = self.pd(env)?;
        let client = tokio.block_on(Client::connect_with(self.client_config()?))?;
        tokio.block_on(write_hot_range(&client))?;

        let snapshot = tokio.block_on(client.snapshot())?;
        let began = Instant::now();

        let read = async |reader: usize| {
            let mut random = Random::new(reader as u64);

            while began.elapsed() < length {
                let start = key(random.below(HOT_KEYS as u64) as usize);
                snapshot
                    .scan(Scan::from(start..).limit(1))
                    .try_next()
                    .await?;
            }
            anyhow::Ok(())
        };
        let watch = async {
            pd.configure(json!({ "leader-schedule-limit": 4 })).await?;

            let mut looks = interval(LOOK);
            let mut leaders = Vec::new();
            let mut spread = Spread::default();

            while began.elapsed() < length {
                looks.tick().await;

                let regions = pd.scan(0, 0).await?;
                let stores = regions
                    .iter()
                    .map(|region| region.get_leader().get_store_id());
                let current: Vec<u64> = stores.collect();
                if current == leaders {
                    continue;
                }
                leaders = current;

                let is_spread = BTreeSet::from_iter(&leaders).len() == self.members.len();
                spread.last_change = is_spread.then(|| began.elapsed());
                spread.relieved = spread.relieved.or(spread.last_change);
                spread.regions = leaders.len();
            }
            Ok(spread)
        };
        let readers = try_join_all((0..HOT_READERS).map(read));
        Ok(tokio.block_on(try_join(watch, readers))?.0)
    }
}
