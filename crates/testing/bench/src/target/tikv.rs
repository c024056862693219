//! One or three `tikv-server` processes with data, and connections to the one that leads it.
//!
//! Old versions are kept for a day. The clients count their timestamps up from the first one, which
//! would otherwise fall below the GC safe point after 10 minutes.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use futures::executor::block_on;
use kvproto::tikvpb::TikvClient;
use test_cluster::{Cluster, ServerBuilder, TikvServer, binaries};
use test_tools::requests;

use super::keyspace::{KEYS, Keyspace, VALUE_BYTES, key};
use super::pd::Pd;
use super::ready::until;
use super::regions::{context_on, raw_batch_put};
use crate::client::Connections;
use crate::lab::Lab;
use crate::load::{check_committed, check_prewritten, program};
use crate::random::Random;

/// Keys of one request while loading.
pub(super) const LOAD_BATCH: u64 = 1000;
/// How long a new cluster may take to get its regions.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// All that differs from the default configuration.
const CONFIG: &str = "[pd.embedded]\ngc-life-time = \"1d\"";
/// The loads know only the regions that they have made.
const NO_SPLITS: &str = "[coprocessor]\nregion-split-size = '32GiB'\nregion-max-size = '48GiB'";
pub(super) const NO_LOAD_SPLITS: &str = "[split]\nqps-threshold = 0\nbyte-threshold = '0B'";
/// One client saturates a server under Valgrind, which would split its only region. With a
/// threshold of 0, the server might also save the work of counting reads.
const NEVER_HOT: &str = "[split]\nqps-threshold = 100_000_000";

/// The total seconds spent in prewrites and commits since the server started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandTimes {
    /// The time until the commands held their latches.
    pub(crate) waited_for_latches: f64,
    /// The time from admission to response.
    pub(crate) took: f64,
}

/// The regions of a new cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Regions {
    One,
    PerKeyspace,
}

/// A running server with data.
pub(crate) struct Tikv {
    pub(crate) server: TikvServer,
    /// The other servers that hold replicas of the data.
    others: Vec<TikvServer>,
    pub(crate) connections: Connections,
    pub(crate) pd: Pd,
    pub(crate) keyspace: Keyspace,
}

impl Tikv {
    /// Starts an empty server.
    pub(crate) fn start(lab: &Lab) -> anyhow::Result<Tikv> {
        let builder = TikvServer::builder().config(CONFIG).config(NO_LOAD_SPLITS);
        let server = lab.tokio.block_on(builder.start())?;

        Tikv::connect(lab, server, Regions::PerKeyspace, KEYS)
    }

    /// Starts a server, writes `keys` keys of each family and restarts it, so that the data is in
    /// SSTs as in a long-running server. `keys` is a multiple of [`LOAD_BATCH`].
    pub(crate) fn start_loaded(lab: &Lab, keys: u64) -> anyhow::Result<Tikv> {
        let mut tikv = Tikv::start(lab)?;
        tikv.keyspace.keys = keys;

        tikv.load().context("failed to load the data")?;
        tikv.restarted(lab)
    }

    /// Starts a server with one region and one batch of keys, which stay in its memtables.
    pub(crate) fn start_with_few_keys(lab: &Lab, builder: ServerBuilder) -> anyhow::Result<Tikv> {
        let builder = builder.one_region().config(CONFIG).config(NEVER_HOT);

        Tikv::load_one_region(lab, lab.tokio.block_on(builder.start())?, LOAD_BATCH)
    }

    /// Starts three servers and writes all keys. The connections lead to the region leader.
    pub(crate) fn start_three(lab: &Lab) -> anyhow::Result<Tikv> {
        let builder = || TikvServer::builder().with_api().config(NO_LOAD_SPLITS);
        let mut servers = start_cluster(lab, &builder)?.servers;

        let mut tikv = Tikv::load_one_region(lab, servers.remove(0), KEYS)?;
        tikv.others = servers;
        Ok(tikv)
    }

    fn load_one_region(lab: &Lab, server: TikvServer, keys: u64) -> anyhow::Result<Tikv> {
        let tikv = Tikv::connect(lab, server, Regions::One, keys)?;
        tikv.load().context("failed to load the data")?;

        // Reads need a timestamp from after the load.
        Tikv::connect(lab, tikv.into_server(), Regions::One, keys)
    }

    /// Restarts a server from [`Tikv::start`] on its data.
    pub(crate) fn restarted(self, lab: &Lab) -> anyhow::Result<Tikv> {
        let keys = self.keyspace.keys;
        let mut server = self.into_server();

        lab.tokio.block_on(server.stop())?;
        lab.tokio.block_on(server.restart())?;
        Tikv::connect(lab, server, Regions::PerKeyspace, keys)
    }

    fn connect(lab: &Lab, server: TikvServer, regions: Regions, keys: u64) -> anyhow::Result<Tikv> {
        let pd = Pd::connect(lab, server.pd_address())?;

        let mut region = until(TIMEOUT, || {
            let found = pd.region(key(b'r', 0))?;

            // A new cluster splits at its keyspace boundaries, and PD learns of the regions one by
            // one.
            let is_split = !found.get_region().get_start_key().is_empty();
            if found.has_region() && (regions == Regions::One || is_split) {
                return Ok(Ok(found));
            }
            Ok(Err(format!("the keys have no own region: {found:?}")))
        })?;

        let leader = region.take_leader();
        let now = block_on(pd.reserve_timestamps())?;
        let mut keyspace = Keyspace::new(region.get_region(), leader, now);
        keyspace.keys = keys;

        Ok(Tikv {
            connections: Connections::open(&lab.env, server.client_address()),
            server,
            others: Vec::new(),
            pd,
            keyspace,
        })
    }

    /// Writes the raw and the transactional keys of the keyspace.
    fn load(&self) -> anyhow::Result<()> {
        let client = self.client();

        for first in (0..self.keyspace.keys).step_by(LOAD_BATCH as usize) {
            let numbers = first..first + LOAD_BATCH;

            let pairs = numbers.clone().map(|number| {
                requests::pair(key(b'r', number), Random::new(number).bytes(VALUE_BYTES))
            });
            raw_batch_put(&client, self.keyspace.context(), pairs)?;

            let rows = numbers.map(|number| (key(b't', number), self.keyspace.value.to_vec()));
            write_batch(&client, &self.keyspace, rows)?;
        }
        Ok(())
    }

    /// Writes rows into the region of the keyspace.
    pub(crate) fn write_rows(
        &self,
        rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> anyhow::Result<()> {
        let client = self.client();
        let mut rows = rows.peekable();

        while rows.peek().is_some() {
            let batch = rows.by_ref().take(LOAD_BATCH as usize);
            write_batch(&client, &self.keyspace, batch)?;
        }
        Ok(())
    }

    /// Returns a stub on the first connection.
    pub(crate) fn client(&self) -> TikvClient {
        TikvClient::new(self.connections.channel(0))
    }

    /// Returns connections to a follower of the region, and the requests for its peer.
    pub(crate) fn follower(&self, lab: &Lab) -> anyhow::Result<(Connections, Keyspace)> {
        let server = self.others.first().context("there is no other server")?;
        let address = server.client_address();

        let found = self.pd.region(Vec::new())?;
        let to_follower = context_on(found.get_region(), self.pd.store_id(address)?)?;

        let keyspace = self.keyspace.with_context(|context| *context = to_follower);
        Ok((Connections::open(&lab.env, address), keyspace))
    }

    /// Closes the connections, and returns the process.
    pub(super) fn into_server(self) -> TikvServer {
        self.server
    }

    pub(crate) fn pid(&self) -> u32 {
        self.server.pid()
    }

    /// Returns the process id of each server.
    pub(crate) fn cluster_pids(&self) -> Vec<u32> {
        let others = self.others.iter().map(TikvServer::pid);
        others.chain([self.pid()]).collect()
    }

    /// Returns the time spent in prewrites and commits.
    pub(crate) fn command_times(&self, lab: &Lab) -> anyhow::Result<CommandTimes> {
        let request = test_cluster::get(self.server.status_address(), "/metrics");
        let metrics = lab.tokio.block_on(request)?.body;

        let seconds = |histogram: &str| {
            let of = |kind| metric(&metrics, &format!("{histogram}_sum{{type=\"{kind}\"}}"));
            anyhow::Ok(of("prewrite")? + of("commit")?)
        };
        Ok(CommandTimes {
            waited_for_latches: seconds("tikv_scheduler_latch_wait_duration_seconds")?,
            took: seconds("tikv_scheduler_command_duration_seconds")?,
        })
    }
}

/// Starts three servers with one region, which no size splits. Only the first has a PD member.
pub(super) fn start_cluster(
    lab: &Lab,
    builder: &dyn Fn() -> ServerBuilder,
) -> anyhow::Result<Cluster> {
    let other = || builder().config(NO_SPLITS);
    let first = other().config(CONFIG).one_region();

    lab.tokio.block_on(Cluster::start_with_one_pd(first, other))
}

/// Runs `tikv-ctl` on a cluster, and returns its standard output.
pub(crate) fn ctl(pd: SocketAddr, words: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(binaries::tikv_ctl()?);
    command.args(["--pd", &pd.to_string()]).args(words);

    program::run(&mut command, |output| Ok(output.to_owned()))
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

/// Writes rows in one transaction.
pub(super) fn write_batch(
    client: &TikvClient,
    keyspace: &Keyspace,
    rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
) -> anyhow::Result<()> {
    let (keys, values): (Vec<_>, Vec<_>) = rows.unzip();
    let start_ts = keyspace.timestamp();

    let mut prewrite = keyspace.prewrite(keys.clone(), start_ts);
    for (mutation, value) in prewrite.mutations.iter_mut().zip(values) {
        mutation.set_value(value);
    }
    check_prewritten(&client.kv_prewrite(&prewrite)?)?;

    let commit = keyspace.commit(keys, start_ts, keyspace.timestamp());
    check_committed(&client.kv_commit(&commit)?).map(drop)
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
