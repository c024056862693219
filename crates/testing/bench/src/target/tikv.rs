//! A `tikv-server` process with the default configuration, loaded with data, and connections to it.
//!
//! Old versions are kept for a day. The clients count their timestamps up from the first one, which
//! would otherwise fall below the GC safe point after 10 minutes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::executor::block_on;
use grpcio::Environment;
use kvproto::kvrpcpb::PrewriteRequest;
use kvproto::pdpb;
use kvproto::tikvpb::TikvClient;
use test_cluster::{ServerBuilder, TikvServer};
use tokio::runtime::Runtime;

use super::keyspace::{Keyspace, key};
use super::ready::until;
use super::replicated::NO_LOAD_SPLITS;
use super::tso::Tso;
use crate::client::{CONNECTIONS, Connections};

/// Keys of one request while loading.
pub(super) const LOAD_BATCH: u64 = 1000;
/// How long a new cluster may take to get its regions.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// All that differs from the default configuration.
pub(super) const CONFIG: &str = "[pd.embedded]\ngc-life-time = \"1d\"";
/// One client saturates a server under Valgrind, which would split its only region. With a
/// threshold of 0, the server might also save the work of counting reads.
const NEVER_HOT: &str = "[split]\nqps-threshold = 100_000_000";
/// The size of a value that is too long for a short value.
pub(super) const LONG_VALUE_BYTES: usize = 1024;

/// The total seconds spent in prewrites and commits since the server started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandTimes {
    /// The time until the commands held their latches.
    pub(crate) waited_for_latches: f64,
    /// The time from admission to response.
    pub(crate) took: f64,
}

/// A running server with data.
pub(crate) struct Tikv {
    server: TikvServer,
    /// The other servers that hold replicas of the data.
    pub(super) others: Vec<TikvServer>,
    pub(crate) connections: Connections,
    /// Connections to PD.
    pub(crate) pd: Connections,
    pub(crate) cluster_id: u64,
    pub(crate) keyspace: Keyspace,
    /// Whether the server has a single region that never splits.
    has_one_region: bool,
}

impl Tikv {
    /// Starts an empty server.
    pub(crate) fn start(tokio: &Runtime, env: &Arc<Environment>) -> anyhow::Result<Tikv> {
        Tikv::start_with(tokio, env, CONFIG)
    }

    /// Starts an empty server with the given configuration.
    pub(crate) fn start_with(
        tokio: &Runtime,
        env: &Arc<Environment>,
        config: &str,
    ) -> anyhow::Result<Tikv> {
        let builder = TikvServer::builder().config(config).config(NO_LOAD_SPLITS);
        Tikv::over(tokio.block_on(builder.start())?, env, false)
    }

    /// Starts a server, writes `keys` keys of each family and restarts it, so that the data is in
    /// SSTs as in a long-running server. `keys` is a multiple of [`LOAD_BATCH`].
    pub(crate) fn start_loaded(
        tokio: &Runtime,
        env: &Arc<Environment>,
        keys: u64,
    ) -> anyhow::Result<Tikv> {
        Tikv::start(tokio, env)?.loaded(tokio, env, keys)
    }

    /// Starts a server with one region and one batch of keys, which stay in its memtables.
    pub(crate) fn start_with_few_keys(
        tokio: &Runtime,
        env: &Arc<Environment>,
        builder: ServerBuilder,
    ) -> anyhow::Result<Tikv> {
        let builder = builder.one_region().config(CONFIG).config(NEVER_HOT);
        let mut tikv = Tikv::over(tokio.block_on(builder.start())?, env, true)?;

        tikv.keyspace.keys = LOAD_BATCH;
        load(
            &TikvClient::new(tikv.connections.channel(0)),
            &tikv.keyspace,
        )?;

        // Reads need a timestamp from after the load.
        let mut tikv = Tikv::over(tikv.into_server(), env, true)?;
        tikv.keyspace.keys = LOAD_BATCH;
        Ok(tikv)
    }

    fn loaded(
        mut self,
        tokio: &Runtime,
        env: &Arc<Environment>,
        keys: u64,
    ) -> anyhow::Result<Tikv> {
        self.keyspace.keys = keys;

        let client = TikvClient::new(self.connections.channel(0));
        load(&client, &self.keyspace).context("failed to load the data")?;
        drop(client);

        self.restarted(tokio, env)
    }

    /// Restarts the server on its data.
    pub(crate) fn restarted(self, tokio: &Runtime, env: &Arc<Environment>) -> anyhow::Result<Tikv> {
        let Tikv {
            mut server,
            connections,
            keyspace,
            has_one_region,
            ..
        } = self;
        drop(connections);
        tokio.block_on(async {
            server.stop().await?;
            server.restart().await
        })?;

        let mut restarted = Tikv::over(server, env, has_one_region)?;
        restarted.keyspace.keys = keyspace.keys;
        Ok(restarted)
    }

    /// Writes rows into the region of the keyspace.
    pub(crate) fn write_rows(
        &self,
        mut rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> anyhow::Result<()> {
        let client = TikvClient::new(self.connections.channel(0));
        while write_batch(
            &client,
            &self.keyspace,
            rows.by_ref().take(LOAD_BATCH as usize),
        )? > 0
        {}
        Ok(())
    }

    pub(super) fn over(
        server: TikvServer,
        env: &Arc<Environment>,
        has_one_region: bool,
    ) -> anyhow::Result<Tikv> {
        let endpoints = server.pd_endpoints();
        let endpoint = endpoints.first().context("a server without a PD")?;
        let pd = Connections::open(env, endpoint, CONNECTIONS);
        let client = pdpb::PdClient::new(pd.channel(0));
        let members = client
            .get_members(&pdpb::GetMembersRequest::default())
            .context("GetMembers")?;
        let cluster_id = members.get_header().get_cluster_id();
        let mut request = pdpb::GetRegionRequest::default();
        request.mut_header().set_cluster_id(cluster_id);
        request.set_region_key(key(b'r', 0));
        let mut region = until(TIMEOUT, || {
            let found = client.get_region(&request).context("GetRegion")?;
            // A new cluster splits at its keyspace boundaries, and PD learns of the regions one by
            // one.
            let is_split = !found.get_region().get_start_key().is_empty();
            let is_there = found.has_region() && (has_one_region || is_split);
            Ok(match is_there {
                true => Ok(found),
                false => Err(format!("the keys have no region of their own: {found:?}")),
            })
        })?;
        let peer = region.take_leader();
        let tso = Tso { client, cluster_id };
        let now = block_on(tso.reserve())?;
        let address = server.client_address().to_string();
        Ok(Tikv {
            keyspace: Keyspace::new(region.get_region(), peer, now),
            connections: Connections::open(env, &address, CONNECTIONS),
            server,
            others: Vec::new(),
            pd,
            cluster_id,
            has_one_region,
        })
    }

    /// Returns the PD endpoints.
    pub(crate) fn pd_endpoints(&self) -> Vec<String> {
        self.server.pd_endpoints()
    }

    /// The process without its connections.
    pub(super) fn into_server(self) -> TikvServer {
        self.server
    }

    pub(crate) fn pid(&self) -> u32 {
        self.server.pid()
    }

    pub(crate) fn ready_after(&self) -> Duration {
        self.server.ready_after()
    }

    pub(crate) fn resident_bytes(&self) -> anyhow::Result<u64> {
        self.server.resident_bytes()
    }

    /// Returns the time spent in prewrites and commits.
    pub(crate) fn command_times(&self, tokio: &Runtime) -> anyhow::Result<CommandTimes> {
        let metrics = self.metrics(tokio)?;
        let seconds = |histogram: &str| {
            let of = |kind| metric(&metrics, &format!("{histogram}_sum{{type=\"{kind}\"}}"));
            anyhow::Ok(of("prewrite")? + of("commit")?)
        };
        Ok(CommandTimes {
            waited_for_latches: seconds("tikv_scheduler_latch_wait_duration_seconds")?,
            took: seconds("tikv_scheduler_command_duration_seconds")?,
        })
    }

    fn metrics(&self, tokio: &Runtime) -> anyhow::Result<String> {
        let address = self.server.status_address();
        let metrics = tokio.block_on(test_cluster::get(address, "/metrics"))?;
        Ok(metrics.body)
    }
}

/// Returns the value of a series in Prometheus text. A series that was never updated is absent.
fn metric(text: &str, series: &str) -> anyhow::Result<f64> {
    let found = text.lines().find_map(|line| line.strip_prefix(series));
    let Some(value) = found else { return Ok(0.0) };
    value
        .trim()
        .parse()
        .context("failed to parse a metric value")
}

pub(super) fn load(client: &TikvClient, keyspace: &Keyspace) -> anyhow::Result<()> {
    for first in (0..keyspace.keys).step_by(LOAD_BATCH as usize) {
        let response = client.raw_batch_put(&keyspace.raw_batch_put(first, LOAD_BATCH))?;
        let rejected = response.has_region_error() || !response.get_error().is_empty();
        ensure!(!rejected, "RawBatchPut: {response:?}");

        let keys: Vec<_> = (first..first + LOAD_BATCH)
            .map(|number| key(b't', number))
            .collect();
        let prewrite = keyspace.prewrite(keys.clone(), keyspace.timestamp());
        write(client, keyspace, &prewrite, keys)?;
    }
    Ok(())
}

/// Writes rows in one transaction, and returns their number.
pub(super) fn write_batch(
    client: &TikvClient,
    keyspace: &Keyspace,
    rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
) -> anyhow::Result<usize> {
    let (keys, values): (Vec<_>, Vec<_>) = rows.unzip();
    let mut prewrite = keyspace.prewrite(keys.clone(), keyspace.timestamp());
    prewrite
        .mutations
        .iter_mut()
        .zip(values)
        .for_each(|(it, value)| it.set_value(value));
    if !keys.is_empty() {
        write(client, keyspace, &prewrite, keys)?;
    }
    Ok(prewrite.mutations.len())
}

/// Prewrites and commits a transaction.
fn write(
    client: &TikvClient,
    keyspace: &Keyspace,
    prewrite: &PrewriteRequest,
    keys: Vec<Vec<u8>>,
) -> anyhow::Result<()> {
    let response = client.kv_prewrite(prewrite)?;
    let rejected = response.has_region_error() || !response.get_errors().is_empty();
    ensure!(!rejected, "KvPrewrite: {response:?}");
    let commit_ts = keyspace.timestamp();
    let commit = keyspace.commit(keys, prewrite.get_start_version(), commit_ts);
    let response = client.kv_commit(&commit)?;
    let rejected = response.has_region_error() || response.has_error();
    ensure!(!rejected, "KvCommit: {response:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_is_matched_by_its_full_name() {
        let text = "# HELP a b\na_total 7\na{db=\"kv\"} 12\na{db=\"raft\"} 3\n";
        assert_eq!(metric(text, "a{db=\"kv\"}").unwrap(), 12.0);
        assert_eq!(metric(text, "b").unwrap(), 0.0);
        assert!(metric(text, "a{db=").is_err());
    }
}
