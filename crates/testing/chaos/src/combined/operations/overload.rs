//! The careless tenant's large, numerous and unread requests.
//!
//! Faults may fail any of them, so the tenant looks at no result. The run fails if a server dies of
//! them, or if they affect the tables.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use test_cluster::careless::{Case, Target};
use tokio::time::timeout;

use crate::combined::layout::KeyMode;
use crate::combined::world::World;

/// The tenant gives up after this time, for example on a paused server.
const DURATION_MAX: Duration = Duration::from_secs(20);

/// The raw keys lie below all tables.
pub(super) const RAW_PREFIX: &str = "careless/";

/// The sizes leave the cores to the rest of the test. Three cases are missing:
///
/// - `ManySplitKeys`, because the test relies on regions that split only at rows;
/// - `SharedLocks`, because the admin who removes the tenant's locks knows only exclusive ones;
/// - `LongImportLine`, because `tikv-ctl` rejects it without the cluster.
const CASES: [(Case, usize); 16] = [
    (Case::LargeEtcdPut, 10),
    (Case::ConcurrentEtcdPuts, 10),
    (Case::EtcdPrefixDeletion, 2_000),
    (Case::EtcdLeaseExpiry, 100),
    (Case::EtcdDeletionBesideWatchers, 2_000),
    (Case::EtcdPages, 2_000),
    (Case::EtcdRangeTransaction, 2_000),
    (Case::UnreadEtcdLists, 4),
    (Case::LongSplitKeys, 4_000),
    (Case::JournalTrims, 500),
    (Case::CompressedEtcdPut, 32),
    (Case::CompressedRawPut, 32),
    (Case::UnreadGets, 4),
    (Case::LockWaiters, 50),
    (Case::UnreadEscapedResponses, 1),
    (Case::UnreadWatches, 4),
];

/// Runs a random case. Its transactional keys begin with `prefix`.
pub(super) async fn run(world: &World, prefix: String, rng: &mut StdRng) {
    let &(case, size) = CASES.choose(rng).expect("there are cases");
    let client = &world.client;

    // Only the PD leader serves timestamps, so the client is left at that member.
    client.timestamp().await;
    let api = world.api_addresses.choose(rng).copied();
    let mut target = Target::new(client.pd.current_address(), api);

    target.api_version = client.api_version();
    target.raw_prefix = client.layout.named_key(KeyMode::Raw, RAW_PREFIX.to_owned());
    target.txn_prefix = client.layout.named_key(KeyMode::Txn, prefix.clone());
    target.text_prefix = prefix;

    // The tenant's own role would stop most cases before they cost anything.
    let admin = &world.tenants.admin;
    if let Some(trust) = admin.trust() {
        let identity = admin.clone();
        target = target.with_tls(trust.clone(), move |channel| identity.secure(channel));
    }

    let requests = async {
        case.prepare(&target, size).await?;
        case.run(&target, size).await
    };
    let _ = timeout(DURATION_MAX, requests).await;
}
