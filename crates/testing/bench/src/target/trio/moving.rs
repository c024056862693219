//! Requests to a [`Trio`] whose regions merge, split and move, and the lag of its safe timestamps.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::client::internal::{KeyForm, ToolClient};
use ::client::{Client, Scan};
use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use futures::future::{try_join, try_join_all};
use grpcio::Environment;
use kvproto::{kvrpcpb, pdpb};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::{MissedTickBehavior, interval};
use txn_types::KeyRange;

use super::{PAUSE, TIMEOUT, Trio, VALUE, key};
use crate::client::connect;
use crate::procfs;
use crate::random::Random;

/// The clients that write during merges, and those that read a hot range.
const CLIENTS: usize = 16;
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
        let set =
            integration_tests::request(address, "POST", "/pd/api/v1/config", &[], body.as_bytes());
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

/// Writes one key at a steady rate. Returns the latencies of the writes that have met a merge.
async fn write_through_merges(
    config: ::client::Config,
    key: Vec<u8>,
    is_done: &Cell<bool>,
) -> anyhow::Result<Vec<Duration>> {
    // The region cache is the writer's own, so it changes only when one of its writes is rejected.
    let tool = ToolClient::connect(config).await?;
    let client = tool.in_keyspace(None).raw();
    let range = KeyRange::new(&key, b"");

    let mut latencies = Vec::new();
    let mut turns = interval(PAUSE);
    turns.set_missed_tick_behavior(MissedTickBehavior::Skip);

    while !is_done.get() {
        turns.tick().await;
        let before = tool.locate(KeyForm::Plain, &range).await?;

        let began = Instant::now();
        client.put(&key, VALUE).await?;
        let latency = began.elapsed();

        let after = tool.locate(KeyForm::Plain, &range).await?;
        if after.region() != before.region() {
            latencies.push(latency);
        }
    }
    Ok(latencies)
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

    /// Lets PD merge the regions down to `goal` under light writes. Returns the time, and the
    /// latencies of the writes that met a merge.
    pub(crate) fn merge_down_to(
        &self,
        (tokio, env): (&Runtime, &Arc<Environment>),
        goal: usize,
    ) -> anyhow::Result<(Duration, Vec<Duration>)> {
        let pd = self.pd(env)?;
        let config = self.client_config()?;
        let is_done = Cell::new(false);
        let began = Instant::now();

        let write = |number| write_through_merges(config.clone(), key(number), &is_done);
        let merge = async {
            pd.configure(json!({ "split-merge-interval": "1s", "merge-schedule-limit": 64 }))
                .await?;
            let mut looks = interval(LOOK);
            while pd.scan(0, i32::try_from(goal)? + 1).await?.len() > goal {
                ensure!(began.elapsed() < 5 * TIMEOUT, "the regions do not merge");
                looks.tick().await;
            }
            is_done.set(true);
            Ok(began.elapsed())
        };
        let writers = (0..CLIENTS).map(|client| write(client * self.regions.len() / CLIENTS));
        let (took, paused) = tokio.block_on(try_join(merge, try_join_all(writers)))?;
        Ok((took, paused.concat()))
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

    /// Returns the longest lag of any store's safe timestamp during `length`, and the highest share
    /// of a core that a store has used to advance it.
    pub(crate) fn safe_ts_lag(
        &self,
        tokio: &Runtime,
        length: Duration,
    ) -> anyhow::Result<(Duration, f64)> {
        let cpu = || -> anyhow::Result<Vec<Duration>> {
            let pids = self.members.values().map(|it| it.server.pid());
            pids.map(|pid| procfs::cpu_time_of(pid, |name| name.starts_with("resolved-ts")))
                .collect()
        };
        let (before, began, mut longest) = (cpu()?, Instant::now(), Duration::ZERO);
        tokio.block_on(async {
            // The looks must not keep step with the rounds.
            let mut looks = interval(Duration::from_millis(310));
            while began.elapsed() < length {
                looks.tick().await;
                for member in self.members.values() {
                    let request = kvrpcpb::StoreSafeTSRequest::default();
                    let safe_ts = member.client.get_store_safe_ts(&request)?.get_safe_ts();
                    let lag = runtime::Clock::system()
                        .unix_millis()
                        .saturating_sub(safe_ts >> 18);
                    longest = longest.max(Duration::from_millis(lag));
                }
            }
            anyhow::Ok(())
        })?;
        let used = cpu()?
            .into_iter()
            .zip(before)
            .map(|(now, before)| now - before);
        Ok((
            longest,
            used.max()
                .unwrap_or_default()
                .div_duration_f64(began.elapsed()),
        ))
    }
}
