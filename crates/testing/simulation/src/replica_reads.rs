//! Reads on replicas other than the leader. Follower reads take part in the histories of all
//! workloads. A stale read at a replica's safe timestamp must equal the leader's read.

use futures::FutureExt as _;
use test_tools::requests;
use txn_types::Key;

use crate::client::{Client, Reply};
use crate::cluster::StoreStorage;
use crate::pd_cluster::Route;
use crate::request::Request;

/// The stale reads of one call.
const STALE_READS: usize = 6;

impl Client {
    /// Returns a route for `key` that leads to a random peer.
    fn any_replica(&self, key: &[u8]) -> Option<Route> {
        let rng = &self.cluster.rng;
        let mut route = self.cluster.pd.route(key, rng)?;
        let peers = route.region.get_peers();
        route.leader = peers[rng.below(peers.len() as u64) as usize].clone();
        Some(route)
    }

    /// Sends one read, which is a follower read at times.
    pub(crate) async fn send_read<T>(&self, key: &[u8], request: impl Request<T>) -> Reply<T> {
        let route = self
            .any_replica(key)
            .filter(|_| self.cluster.rng.chance(1, 3));
        let Some(route) = route else {
            return self.send(key, request).await;
        };
        let leader = self.cluster.pd.current_route(key).map(|it| it.leader);
        let is_follower = leader.as_ref() != Some(&route.leader);

        let mut ctx = route.context();
        ctx.set_replica_read(true);
        let reply = self.send_to(ctx, request).await;
        if is_follower && matches!(reply, Reply::Response(Ok(_))) {
            self.cluster.count("follower read served");
        }
        reply
    }

    /// Reads keys on random replicas at their safe timestamps, and compares with the leaders.
    pub(crate) async fn check_stale_reads(&self, pick: impl Fn() -> Vec<u8>) {
        let (oldest, _guard) = self.cluster.pd.begin().await;
        let mut seen = Vec::new();
        for _ in 0..STALE_READS {
            self.pause(500).await;
            let raw = pick();
            let key = Key::from_raw(&raw);
            let Some(route) = self.any_replica(key.as_encoded()) else {
                continue;
            };

            let mut ctx = route.context();
            ctx.set_stale_read(true);
            let reply = self.send_to(ctx, |store: &StoreStorage, ctx| {
                let end = [key.as_encoded(), &[0]].concat();
                let ts = kv::Engine::safe_ts(store.engine(), key.as_encoded(), &end).max(oldest);
                let found = requests::get(&raw, ts.into_inner()).start(store, ctx);
                found.map(move |found| Ok((ts, found?))).boxed()
            });
            if let Reply::Response(Ok((ts, found))) = reply.await {
                seen.push((raw, ts, found));
            }
        }
        for (key, ts, found) in seen {
            let name = key.escape_ascii();
            assert_eq!(
                found,
                self.get(&key, ts).await,
                "stale read of {name} at {ts}"
            );
            self.cluster.count("stale read compared");
        }
    }
}
