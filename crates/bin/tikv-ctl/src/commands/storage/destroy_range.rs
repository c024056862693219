//! `tikv-ctl unsafe-destroy-range`: counts the keys of a range, asks, and destroys them.
//!
//! Each store gets its own requests. Their duration depends on the amount of data, so `--timeout`
//! does not apply. Must never: destroy data without the user's confirmation.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use api_version::DESTROY_RAW_KEYS_SOURCE;
use cluster_control::range_count::{Bounds, RangeCount};
use cluster_control::{range_count, rpc};
use futures::future::{join_all, try_join_all};
use grpcio::CallOption;
use kvproto::kvrpcpb::UnsafeDestroyRangeRequest;
use kvproto::metapb::Store;
use kvproto::tikvpb::TikvClient;

use crate::commands::storage::maintenance::is_confirmed;
use crate::connect::cluster::Cluster;
use crate::flags::cluster::DestroyRangeArgs;
use crate::print_notice;
use crate::text::escape::escape;
use crate::text::output::Output;

/// Enough to read a full store.
const COUNT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The first byte of a transactional key in a keyspace.
const TRANSACTIONAL_MODE: u8 = b'x';

pub(crate) struct Destruction {
    start: Vec<u8>,
    end: Vec<u8>,
    skips_count: bool,
    skips_confirmation: bool,
}

impl Destruction {
    pub(crate) fn parse(
        args: &DestroyRangeArgs,
        parse_key: impl Fn(&str) -> anyhow::Result<Vec<u8>>,
    ) -> anyhow::Result<Destruction> {
        Ok(Destruction {
            start: parse_key(&args.start)?,
            end: parse_key(&args.end)?,
            skips_count: args.no_count,
            skips_confirmation: args.yes,
        })
    }

    pub(crate) async fn run(
        self,
        cluster: &Cluster,
        keyspace: Option<&str>,
    ) -> anyhow::Result<Output> {
        let bounds = self.bounds(cluster, keyspace).await?;
        let stores = cluster.stores().await?;

        let subject = match keyspace {
            Some(name) => format!("The transactional keys of the keyspace {name}"),
            None => "Everything, in any keyspace,".to_owned(),
        };
        print_notice(&format!(
            "{subject} from {} up to {} will be destroyed on every store, with all versions and \
             locks, and cannot be recovered.",
            escape(&self.start),
            escape(&self.end)
        ));

        let mut outcome = "destroyed";
        if !self.skips_count {
            print_notice("Counting the keys of the range:");
            let counts = stores.iter().map(|store| count_on(cluster, store, &bounds));
            let counts = try_join_all(counts).await?;

            if counts.iter().all(|count| *count == RangeCount::default()) {
                outcome = "the range had no keys";
            }
        }

        if !self.skips_confirmation
            && !is_confirmed(&mut std::io::stdin().lock(), &mut std::io::stderr())?
        {
            bail!("nothing was destroyed; pass --yes to skip the confirmation");
        }

        // A range without keys may still take space, which this reclaims.
        destroy_on_all(cluster, &stores, bounds).await?;
        Ok(Output::done(outcome))
    }

    async fn bounds(&self, cluster: &Cluster, keyspace: Option<&str>) -> anyhow::Result<Bounds> {
        let prefix = match keyspace {
            Some(name) => cluster.keyspace_prefix(TRANSACTIONAL_MODE, name).await?,
            None => Vec::new(),
        };
        let start = [prefix.as_slice(), &self.start].concat();
        let end = [prefix.as_slice(), &self.end].concat();

        ensure!(
            !start.is_empty() && !end.is_empty(),
            "both bounds must be given"
        );
        ensure!(start <= end, "the start key must not be above the end key");
        Ok(Bounds { start, end })
    }
}

/// Shows what a store would destroy. Fails if that includes a key outside the bounds.
async fn count_on(cluster: &Cluster, store: &Store, bounds: &Bounds) -> anyhow::Result<RangeCount> {
    let store_id = store.get_id();

    let call = rpc::call(
        cluster.channel(store),
        range_count::PATH,
        bounds,
        COUNT_TIMEOUT,
    );
    let count: RangeCount = call.await.map_err(|error| {
        anyhow!(
            "nothing was destroyed: store {store_id} cannot count the range: {error}; pass \
             --no-count to destroy it unseen"
        )
    })?;

    if let Some(key) = &count.raw_key_outside {
        bail!(
            "nothing was destroyed: the raw key {} lies outside the bounds, but is stored among \
             the transactional keys within them; use `raw delete-range` for raw keys, or bounds of \
             at most 8 bytes",
            escape(key)
        );
    }

    print_notice(&format!(
        "  store {store_id}: {} transactional keys, {} locks, {} raw keys",
        count.transactional_keys, count.locks, count.raw_keys
    ));
    Ok(count)
}

async fn destroy_on_all(cluster: &Cluster, stores: &[Store], bounds: Bounds) -> anyhow::Result<()> {
    let mut request = UnsafeDestroyRangeRequest::default();
    request.set_start_key(bounds.start);
    request.set_end_key(bounds.end);

    // The operator has confirmed both kinds of keys, and a full disk may reject any other deletion.
    request
        .mut_context()
        .set_request_source(DESTROY_RAW_KEYS_SOURCE.to_owned());

    // The requests go out together. If the leader got its own late, it could meanwhile move to a
    // store that has finished, and neither would tell a watch or a log backup of the gap.
    let destructions = stores
        .iter()
        .map(|store| destroy_on(cluster, store, &request));
    let results = join_all(destructions).await;

    let mut failures = Vec::new();
    for (store, result) in stores.iter().zip(results) {
        if let Err(error) = result {
            failures.push(format!("store {}: {error}", store.get_id()));
        }
    }

    if !failures.is_empty() {
        bail!("{}", failures.join("\n"));
    }
    Ok(())
}

async fn destroy_on(
    cluster: &Cluster,
    store: &Store,
    request: &UnsafeDestroyRangeRequest,
) -> anyhow::Result<()> {
    let client = TikvClient::new(cluster.channel(store));
    let destruction = client.unsafe_destroy_range_async_opt(request, CallOption::default())?;
    let response = destruction.await?;

    if response.has_region_error() || !response.get_error().is_empty() {
        let region_error = response.get_region_error().get_message();
        bail!("{region_error}{}", response.get_error());
    }
    Ok(())
}
