//! A large data set in a server, and `tikv-ctl` commands on it.
//!
//! Every other value has 100 bytes and the rest 1 KiB. They are text of 256 different words.

use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvproto::kvrpcpb::SplitRegionRequest;
use kvproto::tikvpb::TikvClient;
use test_cluster::binaries;

use super::keyspace::{Keyspace, VALUE_BYTES, key};
use super::ready::until;
use super::tikv::{LOAD_BATCH, LONG_VALUE_BYTES, TIMEOUT, Tikv, write_batch};
use crate::random::Random;

/// The mean size of a key and its value.
pub(crate) const BULK_ROW_BYTES: u64 = 16 + (VALUE_BYTES + LONG_VALUE_BYTES) as u64 / 2;
/// About 55 MiB.
const REGION_ROWS: u64 = 100 * LOAD_BATCH;
const CLIENTS: usize = 4;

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

impl Tikv {
    /// Runs `tikv-ctl` on this server, until it has succeeded.
    pub(crate) fn ctl(&self, words: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(binaries::tikv_ctl()?);
        command.args(["--pd", &self.pd_endpoints().join(",")]);

        let output = command.args(words).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "tikv-ctl: {errors}");
        Ok(())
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
}
