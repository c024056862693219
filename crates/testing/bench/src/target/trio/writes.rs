//! Steady writes to all regions of a [`Trio`], and the servers that take them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use integration_tests::TikvServer;
use kvproto::kvrpcpb::RawPutRequest;
use kvproto::tikvpb::TikvClient;
use tokio::runtime::Runtime;

use super::{Trio, context, key, put};
use crate::random::Random;

impl Trio {
    /// Returns the server that leads all regions.
    pub(crate) fn leader(&self) -> &TikvServer {
        &self.members[&self.leader].server
    }

    /// Returns the process id of each server. The follower's is the last.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members.values().map(|it| it.server.pid()).collect()
    }

    /// Returns the server that has neither leaders nor PD.
    pub(crate) fn follower(&mut self) -> anyhow::Result<&mut TikvServer> {
        let last = self
            .members
            .values_mut()
            .next_back()
            .context("no servers")?;
        Ok(&mut last.server)
    }

    /// Keeps `in_flight` writes of `bytes` going for `length`, to 1,024 keys of each region.
    /// Returns their latencies.
    pub(crate) fn write_for(
        &self,
        tokio: &Runtime,
        writes: (usize, usize),
        length: Duration,
    ) -> anyhow::Result<Vec<Duration>> {
        self.write_paced(tokio, writes, None, length)
    }

    /// Like [`Trio::write_for`], but each writer starts at most one write per `pace`.
    pub(crate) fn write_paced(
        &self,
        tokio: &Runtime,
        (in_flight, bytes): (usize, usize),
        pace: Option<Duration>,
        length: Duration,
    ) -> anyhow::Result<Vec<Duration>> {
        let end = Instant::now() + length;
        let writers = (0..in_flight).map(|writer| async move {
            let (mut random, mut latencies) = (Random::new(writer as u64 + 1), Vec::new());
            let value = random.bytes(bytes);
            let client = &self.writers[writer % self.writers.len()];
            let mut turns = pace.map(tokio::time::interval);
            while latencies.is_empty() || Instant::now() < end {
                if let Some(turns) = &mut turns {
                    turns.tick().await;
                }
                let number = random.below(self.regions.len() as u64) as usize;
                let mut put = put(context(&self.regions[number], self.leader)?, number);
                put.set_key([key(number), random.below(1024).to_be_bytes().to_vec()].concat());
                put.set_value(value.clone());
                let began = Instant::now();
                put_until_admitted(client, &put).await?;
                latencies.push(began.elapsed());
            }
            anyhow::Ok(latencies)
        });
        Ok(tokio.block_on(try_join_all(writers))?.concat())
    }
}

/// Sends a put again for as long as the server is busy.
pub(super) async fn put_until_admitted(
    client: &TikvClient,
    put: &RawPutRequest,
) -> anyhow::Result<()> {
    loop {
        let response = client.raw_put_async(put)?.await?;
        if !response.get_region_error().has_server_is_busy() {
            let is_done = !response.has_region_error() && response.error.is_empty();
            ensure!(is_done, "RawPut: {response:?}");
            return Ok(());
        }
    }
}
