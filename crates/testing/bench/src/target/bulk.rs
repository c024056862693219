//! A large data set in a server.
//!
//! Every other value has 100 bytes and the rest 1 KiB. They are text of 256 different words.

use std::sync::LazyLock;

use anyhow::Context as _;
use kvproto::tikvpb::TikvClient;
use test_tools::requests;

use super::keyspace::{Keyspace, VALUE_BYTES, key};
use super::ready::until;
use super::regions;
use super::tikv::{LOAD_BATCH, TIMEOUT, Tikv, write_batch};
use crate::load::ycsb::Api;
use crate::random::Random;

/// The size of a value that is too long for a short value.
const LONG_VALUE_BYTES: usize = 1024;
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
    /// Splits off regions for `rows` rows. Returns them once they serve.
    fn bulk_regions(&self, rows: u64) -> anyhow::Result<Vec<Keyspace>> {
        let client = self.client();
        let ends = (1..=rows.div_ceil(REGION_ROWS)).map(|number| key(b'g', number * REGION_ROWS));
        let regions = regions::split(&client, self.keyspace.context(), Api::Txn, ends)?;

        let mut keyspaces = Vec::new();
        for (region, number) in regions.iter().zip(0..) {
            let to_region = regions::context(region, &region.get_peers()[0]);
            let keyspace = self.keyspace.with_context(|context| *context = to_region);

            let mut get = requests::get(key(b'g', number * REGION_ROWS), keyspace.timestamp());
            get.set_context(keyspace.context());
            until(TIMEOUT, || {
                let error = client.kv_get(&get)?.region_error.into_option();
                Ok(error.map_or(Ok(()), |it| Err(it.message)))
            })?;
            keyspaces.push(keyspace);
        }
        Ok(keyspaces)
    }

    /// Writes the rows in key order into regions that are split in advance, by several clients with
    /// transactions of 1,000 keys.
    pub(crate) fn load_by_transactions(&self, rows: u64) -> anyhow::Result<()> {
        let regions = &self.bulk_regions(rows)?;
        let load = |client: TikvClient, index: usize| {
            let firsts = (0..rows).step_by(LOAD_BATCH as usize);
            for first in firsts.skip(index).step_by(CLIENTS) {
                let region = &regions[(first / REGION_ROWS) as usize];
                let numbers = first..rows.min(first + LOAD_BATCH);

                let batch = numbers.map(|number| (key(b'g', number), value(number)));
                write_batch(&client, region, batch)?;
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
        })
    }
}
