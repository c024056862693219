//! Reads every row from every replica, and compares the result with what `tikv-ctl status` says.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kvproto::errorpb;
use kvproto::metapb::Peer;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use super::history::Time;
use super::layout::Span;
use super::operations::locks;
use super::operations::reads::{self, ReadMode, Scanned};
use super::pd::Route;
use super::rpc::Failure;
use super::world::{Snapshot, World};
use crate::polling::pause;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long `status` may say `healthy` while a replica serves no read.
const UNNOTICED_MAX: Duration = Duration::from_secs(20);
/// On a busy machine one probe can outlast a server's restart, and so pair a read from before it
/// with a `status` from after it.
const UNNOTICED_PROBES_MIN: usize = 4;

/// A replica that has not served a read of some rows.
pub(super) struct Unread {
    peer_id: u64,
    /// `false` if the replica works, but a lock or a flashback blocks the rows.
    is_fault: bool,
    pub(super) description: String,
}

/// Scans all tables on all replicas into the history. Returns the scans that had no result.
pub(super) async fn read_all_replicas(world: &World) -> Vec<Unread> {
    let client = &world.client;
    let snapshot = world.snapshot().await;
    client.refresh().await;

    let mut parts = Vec::new();
    for table in client.layout.tables() {
        let mut rest = Some(table.all_rows());
        while let Some(span) = rest {
            let (route, rows) = client.first_region(&span).await;
            rest = span.after(&rows);
            parts.push((route, rows));
        }
    }

    let mut scans = Vec::new();
    for (route, rows) in &parts {
        let peers = route.region.get_peers().iter();
        scans.extend(peers.map(|peer| read_replica(world, route, peer, rows, &snapshot)));
    }
    join_all(scans).await.into_iter().flatten().collect()
}

async fn read_replica(
    world: &World,
    route: &Route,
    peer: &Peer,
    rows: &Span,
    snapshot: &Snapshot<'_>,
) -> Option<Unread> {
    let scanned = reads::scan(world, (route, peer), ReadMode::Replica, rows, snapshot).await;
    let is_flashback =
        |failure: &Failure| failure.is_region_error(errorpb::Error::has_FlashbackInProgress);

    let (is_fault, cause) = match scanned {
        Ok(Scanned::Recorded) => return None,
        Ok(Scanned::Locked(lock)) => {
            let _ =
                tokio::time::timeout(PROBE_INTERVAL, locks::resolve(&world.client, &lock)).await;
            (false, format!("{lock:?}"))
        }
        Err(failure) => (!is_flashback(&failure), failure.to_string()),
    };
    Some(Unread {
        peer_id: peer.id,
        is_fault,
        description: format!(
            "store {} does not serve {rows:?} in region {}: {cause}",
            peer.store_id, route.region.id
        ),
    })
}

/// Probes the replicas until the world stops. `status` is the command `tikv-ctl status`.
pub(super) async fn watch_status(world: &World, status: Command) {
    let status = Arc::new(Mutex::new(status));

    // By peer id: the times of the last probes, which all failed while `status` said `healthy`.
    let mut unnoticed = BTreeMap::<u64, Vec<Time>>::new();

    while !world.is_stopping() {
        pause(PROBE_INTERVAL).await;
        let mut unread = read_all_replicas(world).await;
        unread.retain(|replica| replica.is_fault);

        if !unread.is_empty() {
            let status = Arc::clone(&status);
            let output = spawn_blocking(move || status.lock().output()).await;
            if !matches!(output, Ok(Ok(output)) if output.status.success()) {
                unread.clear();
            }
        }

        unnoticed.retain(|peer_id, _| unread.iter().any(|replica| replica.peer_id == *peer_id));
        for replica in unread {
            let probes = unnoticed.entry(replica.peer_id).or_default();
            probes.push(world.now());

            let since = probes[0];
            if probes.len() >= UNNOTICED_PROBES_MIN && world.now() > since + UNNOTICED_MAX {
                let description = replica.description;
                world.report_violation(format!("`status` keeps saying healthy, but {description}"));
            }
        }
    }
}
