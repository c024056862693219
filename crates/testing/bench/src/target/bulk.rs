//! A large data set in a server, and the `tikv-ctl` commands that move it.
//!
//! Every other value has 100 bytes and the rest 1 KiB. They are text of 256 different words.

use std::io::{BufWriter, Read as _, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use engine_rocks::{Config, RocksEngine};
use engine_traits::{Cf, EngineIterator as _, IterOptions, Iterable as _};
use grpcio::Environment;
use integration_tests::{anonymous_bytes, binaries};
use kvproto::kvrpcpb::SplitRegionRequest;
use kvproto::tikvpb::TikvClient;
use tokio::runtime::Runtime;

use super::keyspace::{Keyspace, VALUE_BYTES, key};
use super::ready::until;
use super::tikv::{LOAD_BATCH, LONG_VALUE_BYTES, TIMEOUT, Tikv, write_batch};
use crate::random::Random;

/// The prefix of the keys.
pub(crate) const BULK_PREFIX: &str = "sg";
/// The mean size of a key and its value.
pub(crate) const BULK_ROW_BYTES: u64 = 16 + (VALUE_BYTES + LONG_VALUE_BYTES) as u64 / 2;
/// About 55 MiB.
const REGION_ROWS: u64 = 100 * LOAD_BATCH;
const CLIENTS: usize = 4;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

fn value(number: u64) -> Vec<u8> {
    static WORDS: LazyLock<[[u8; 8]; 256]> = LazyLock::new(|| {
        let mut random = Random::new(1);
        std::array::from_fn(|_| random.next().to_le_bytes().map(|it| b'a' + it % 26))
    });
    let length = [VALUE_BYTES, LONG_VALUE_BYTES][number as usize % 2];
    let choices = Random::new(number).bytes(length.div_ceil(8));
    let words = choices.into_iter().map(|it| WORDS[usize::from(it)]);
    let mut text = Vec::from_iter(words).into_flattened();
    text.truncate(length);
    text
}

/// Writes the first `rows` rows as CSV, in key order.
pub(crate) fn write_bulk_csv(rows: u64, output: impl Write) -> std::io::Result<()> {
    let mut output = BufWriter::with_capacity(1 << 16, output);
    for number in 0..rows {
        for part in [&key(b'g', number)[..], b",", &value(number), b"\n"] {
            output.write_all(part)?;
        }
    }
    output.flush()
}

/// What a command has taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) time: Duration,
    /// The peak of the tool's anonymous memory plus the growth of the server's.
    pub(crate) memory_bytes: u64,
}

/// A running `tikv-ctl`, which is killed on drop.
pub(crate) struct Ctl {
    pub(crate) child: Child,
    began: Instant,
    server: u32,
    server_bytes: u64,
}

impl Ctl {
    /// Waits until the command has succeeded.
    pub(crate) fn wait(mut self) -> anyhow::Result<Usage> {
        let (mut memory_bytes, mut errors) = (0, self.child.stderr.take().context("no stderr")?);
        let errors = std::thread::spawn(move || {
            let mut text = String::new();
            errors.read_to_string(&mut text).map(|_| text)
        });
        while self.child.try_wait()?.is_none() {
            let grown = anonymous_bytes(self.server)?.saturating_sub(self.server_bytes);
            // The tool may just have exited.
            let tool = anonymous_bytes(self.child.id()).unwrap_or(0);
            memory_bytes = memory_bytes.max(grown + tool);
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        let time = self.began.elapsed();
        ensure!(
            self.child.wait()?.success(),
            "tikv-ctl: {:?}",
            errors.join()
        );
        Ok(Usage { time, memory_bytes })
    }
}

impl Drop for Ctl {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Tikv {
    /// Starts `tikv-ctl` on this server, with a pipe as its input.
    pub(crate) fn ctl(&self, words: &[&str]) -> anyhow::Result<Ctl> {
        let mut command = Command::new(binaries::tikv_ctl()?);
        command.args(["--pd", &self.pd_endpoints().join(",")]);
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        Ok(Ctl {
            server: self.pid(),
            server_bytes: anonymous_bytes(self.pid())?,
            began: Instant::now(),
            child: command.args(words).stdout(Stdio::null()).spawn()?,
        })
    }

    /// Splits off regions for `rows` rows. Returns them once they serve.
    fn bulk_regions(&self, rows: u64) -> anyhow::Result<Vec<Keyspace>> {
        let client = TikvClient::new(self.connections.channel(0));
        let ends = (1..=rows.div_ceil(REGION_ROWS)).map(|it| key(b'g', it * REGION_ROWS));
        let mut request = SplitRegionRequest::default();
        request.set_context(self.keyspace.context());
        request.set_split_keys(ends.collect());
        let response = client.split_region(&request)?;
        ensure!(!response.has_region_error(), "SplitRegion: {response:?}");
        let mut keyspaces = Vec::new();
        for (region, number) in response.get_regions().iter().zip(0..) {
            let keyspace = self.keyspace.with_context(|context| {
                context.set_region_id(region.get_id());
                context.set_region_epoch(region.get_region_epoch().clone());
                context.set_peer(region.get_peers()[0].clone());
            });
            let get = keyspace.get_latest(key(b'g', number * REGION_ROWS));
            until(TIMEOUT, || {
                let error = client.kv_get(&get)?.region_error.into_option();
                Ok(error.map_or(Ok(()), |it| Err(it.message)))
            })?;
            keyspaces.push(keyspace);
        }
        Ok(keyspaces)
    }

    /// Writes the rows in key order into regions that are split in advance, by several clients with
    /// transactions of 1,000 keys. Returns the time, without the compactions that follow.
    pub(crate) fn load_by_transactions(&self, rows: u64) -> anyhow::Result<Duration> {
        let (regions, began) = (&self.bulk_regions(rows)?, Instant::now());
        let load = |client: TikvClient, index: usize| {
            let firsts = (0..rows).step_by(LOAD_BATCH as usize);
            for first in firsts.skip(index).step_by(CLIENTS) {
                let region = &regions[(first / REGION_ROWS) as usize];
                let numbers = first..rows.min(first + LOAD_BATCH);
                write_batch(
                    &client,
                    region,
                    numbers.map(|it| (key(b'g', it), value(it))),
                )?;
            }
            anyhow::Ok(())
        };
        std::thread::scope(|scope| {
            let clients = Vec::from_iter((0..CLIENTS).map(|index| {
                let client = TikvClient::new(self.connections.channel(index));
                scope.spawn(move || load(client, index))
            }));
            let mut results = clients.into_iter().map(|it| it.join().ok());
            results.try_for_each(|it| it.context("a client has panicked")?)
        })?;
        Ok(began.elapsed())
    }

    /// Stops the server, iterates over the write records and the values of the rows in its RocksDB
    /// on one thread, and starts it again. Returns the time of the iteration.
    pub(crate) fn iterate_stopped(
        self,
        (tokio, env): (&Runtime, &Arc<Environment>),
        rows: u64,
    ) -> anyhow::Result<(Tikv, Duration)> {
        let mut server = self.into_server();
        tokio.block_on(server.stop())?;
        let engine = RocksEngine::open(server.data_dir().join("db"), &Config::default())?;
        let (prefix, began, mut found) = (format!("z{BULK_PREFIX}"), Instant::now(), 0);
        for cf in [Cf::Write, Cf::Default] {
            let options = IterOptions {
                fill_cache: false,
                ..IterOptions::default()
            };
            let mut entries = engine.iter(cf, options)?;
            entries.seek(prefix.as_bytes())?;
            while entries.key().starts_with(prefix.as_bytes()) {
                std::hint::black_box(entries.value());
                found += 1;
                entries.next()?;
            }
        }
        let time = began.elapsed();
        ensure!(found == rows + rows / 2, "{found} entries for {rows} rows");
        drop(engine);
        tokio.block_on(server.restart())?;
        Ok((Tikv::over(server, env, false)?, time))
    }
}
