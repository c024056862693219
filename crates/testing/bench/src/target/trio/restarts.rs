//! A rolling restart of a [`Trio`] under writes of the `client` crate.

use std::cell::Cell;
use std::time::{Duration, Instant};

use ::client::{Client, Config, RawClient};
use futures::future::{join, join_all};
use tokio::time::{interval, interval_at};

use super::{PAUSE, REQUEST_MAX, TIMEOUT, Trio, VALUE, key};
use crate::lab::Lab;

impl Trio {
    /// Writes to every region during a rolling restart, with `rest` between two servers. Returns
    /// the latency of each successful write, with its retries, and the number of failed writes.
    pub(crate) fn restart_each(
        &mut self,
        lab: &Lab,
        rest: Duration,
    ) -> anyhow::Result<(Vec<Duration>, usize)> {
        let config = Config::new(&self.pd.to_string()).timeout(REQUEST_MAX);
        let client = lab.tokio.block_on(Client::connect_with(config))?;

        // Each key only ever gets one value.
        let client = client.raw().with_repeated_writes();

        let is_over = Cell::new(false);
        let writers = (0..self.regions.len()).map(|number| write(&client, number, &is_over));
        let restarts = async {
            let result = self.restart_in_turn(rest).await;
            is_over.set(true);
            result
        };

        let (writes, restarted) = lab.tokio.block_on(join(join_all(writers), restarts));
        restarted?;

        let writes = writes.concat();
        let latencies: Vec<Duration> = writes.iter().flatten().copied().collect();
        let failed_writes = writes.len() - latencies.len();
        Ok((latencies, failed_writes))
    }

    async fn restart_in_turn(&mut self, rest: Duration) -> anyhow::Result<()> {
        let mut rests = interval_at((Instant::now() + rest).into(), rest);

        for member in self.members.values_mut() {
            rests.tick().await;

            member.server.terminate()?;
            member.server.wait(TIMEOUT).await?;
            member.server.restart().await?;
            rests.reset();
        }

        rests.tick().await;
        Ok(())
    }
}

/// Writes one key at a steady rate. Returns the latency of each write, or `None` if it has failed.
async fn write(client: &RawClient, number: usize, is_over: &Cell<bool>) -> Vec<Option<Duration>> {
    let mut latencies = Vec::new();
    let mut turns = interval(PAUSE);

    while !is_over.get() {
        turns.tick().await;

        let began = Instant::now();
        let result = client.put(key(number), VALUE).await;
        latencies.push(result.ok().map(|()| began.elapsed()));
    }
    latencies
}
