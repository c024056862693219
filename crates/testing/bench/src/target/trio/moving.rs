//! Requests to a [`Trio`] whose regions split and move.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ::client::{Client, Scan};
use futures::TryStreamExt as _;
use futures::future::{try_join, try_join_all};
use serde_json::json;
use test_cluster::pd_api;
use tokio::time::interval;

use super::{Pd, Trio, key};
use crate::lab::Lab;
use crate::random::Random;

/// Enough to saturate a store, without which it splits no region.
const HOT_READERS: usize = 64;
const HOT_KEYS: usize = 40_000;
/// All other keys of the hot range are deleted. A get would cost the client as much as the store,
/// which it could then not saturate on a small machine. A scan that skips deleted keys can.
const HOT_KEYS_PER_ROW: usize = 400;
const LOOK: Duration = Duration::from_millis(250);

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
    /// Reads a range of keys without a pause for `length`, and watches its regions and leaders.
    pub(crate) fn spread_hot_range(&self, lab: &Lab, length: Duration) -> anyhow::Result<Spread> {
        let tokio = &lab.tokio;
        let pd = Pd::connect(lab, self.pd)?;
        let client = tokio.block_on(Client::connect(&self.pd.to_string()))?;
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
            pd_api::post(self.pd, "config", &json!({ "leader-schedule-limit": 4 })).await?;

            let mut looks = interval(LOOK);
            let mut leaders = Vec::new();
            let mut spread = Spread::default();

            while began.elapsed() < length {
                looks.tick().await;

                let current = pd.leader_stores(key(0)).await?;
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
