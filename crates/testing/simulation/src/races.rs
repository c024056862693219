//! Schedules for merges, replica reads and leases that random faults rarely produce. Each runs on
//! two new adjacent regions, which have three voters and a learner.

use std::time::Duration;

use engine_traits::{Cf, Peekable as _};
use futures::{FutureExt as _, TryFutureExt as _, join};
use kv::Engine as _;
use kvproto::kvrpcpb::Context;
use kvproto::metapb::{Peer, PeerRole};
use test_tools::{Outcome, requests};
use txn_types::{Key, TimeStamp};

use crate::client::{Client, Reply};
use crate::cluster::{STORES, StoreStorage};
use crate::faults::APPLIERS;
use crate::pd_cluster::Route;
use crate::play;
use crate::sizes::SMALL_APPLY_BACKLOG;
use crate::transactions::Writes;

const TXN_VALUE: &[u8] = b"value";

/// Long enough for a leader to fail its quorum check, and for the election that follows.
const UNTIL_DEPOSED: Duration = Duration::from_secs(4);

struct Pair<'a> {
    client: &'a Client,
    /// The first keys of the source and of the target.
    keys: [Vec<u8>; 2],
}

pub(crate) async fn run(client: &Client) {
    let cluster = &client.cluster;
    cluster.pd.halt_scheduling(true).await;
    for number in 0..7 {
        let race = async {
            let pair = Pair::split_off(client, number).await;
            match number {
                0 => pair.follower_applies_before_its_leader().await,
                1 => pair.source_lags_on_one_store().await,
                2 => pair.learner_lags().await,
                3 => pair.stores_restart_during_a_merge().await,
                4 => pair.stale_read_during_a_restore().await,
                5 => pair.stale_read_on_a_lagging_replica().await,
                _ => pair.leader_is_deposed_while_apply_is_stuck().await,
            }
        };
        cluster.in_time("a race did not end", race).await;
        cluster.network.heal();
        play::settle(client, &cluster.runtime.clock).await;
    }
}

impl Pair<'_> {
    async fn split_off(client: &Client, number: u8) -> Pair<'_> {
        let pd = &client.cluster.pd;
        let keys = [0, 1].map(|half| vec![b'y', b'0' + number, half]);
        // Stores may not split while scheduling is halted.
        pd.halt_scheduling(false).await;
        for key in &keys {
            let starts_region = || {
                pd.current_route(key)
                    .is_some_and(|it| it.region.start_key == *key)
            };
            while !starts_region() {
                let at = vec![Key::from_encoded(key.clone())];
                let split = client.send(key, |store: &StoreStorage, ctx| {
                    store.engine().split_region(ctx, at).err_into().boxed()
                });
                split.await;
                client.pause(100).await;
            }
        }
        pd.halt_scheduling(true).await;
        while keys.iter().any(|key| pd.current_route(key).is_none()) {
            client.pause(100).await;
        }
        let pair = Pair { client, keys };
        join!(pair.put(0, 0), pair.put(1, 0));
        pair.sleep(500).await;
        pair
    }

    async fn sleep(&self, millis: u64) {
        let timer = &self.client.cluster.runtime.timer;
        timer.sleep(Duration::from_millis(millis)).await;
    }

    fn route(&self, half: usize) -> Route {
        let route = self.client.cluster.pd.current_route(&self.keys[half]);
        route.expect("the regions have sent heartbeats")
    }

    /// Returns a peer of the source with this role, on a store that leads neither region.
    fn follower(&self, role: PeerRole) -> Option<Peer> {
        let leaders = [0, 1].map(|half| self.route(half).leader.get_store_id());
        let mut peers = self.route(0).region.take_peers().into_iter();
        peers.find(|it| it.get_role() == role && !leaders.contains(&it.get_store_id()))
    }

    fn block(&self, half: usize, store_id: u64) {
        let blocked = &self.client.cluster.network.blocked_replicas;
        blocked
            .lock()
            .insert((self.route(half).region.get_id(), store_id));
    }

    async fn try_put(&self, half: usize, value: u8) -> bool {
        self.try_put_pair(half, &self.keys[half], &[value]).await
    }

    async fn try_put_pair(&self, half: usize, key: &[u8], value: &[u8]) -> bool {
        let put = requests::raw_put(key, value);
        let reply = self.client.send_to(self.route(half).context(), put);
        matches!(reply.await, Reply::Response(Ok(())))
    }

    async fn put(&self, half: usize, value: u8) {
        while !self.try_put(half, value).await {
            self.sleep(50).await;
        }
    }

    /// Returns the context of a request to one replica of the source.
    fn context_of(&self, replica: &Peer) -> Context {
        let mut ctx = self.route(0).context();
        ctx.set_peer(replica.clone());
        ctx
    }

    /// Reads the source's key on one of its replicas.
    async fn get(&self, replica: &Peer) -> Option<Vec<u8>> {
        let mut ctx = self.context_of(replica);
        ctx.set_replica_read(true);

        let reply = self.client.send_to(ctx, requests::raw_get(&self.keys[0]));
        match reply.await {
            Reply::Response(Ok(found)) => found,
            _ => None,
        }
    }

    fn txn_key(&self) -> Vec<u8> {
        [&*self.keys[0], b"txn"].concat()
    }

    /// Commits a transaction in the source. Returns a later timestamp.
    async fn commit(&self) -> TimeStamp {
        let (client, pd) = (self.client, &self.client.cluster.pd);
        let writes = Writes::from([(self.txn_key(), TXN_VALUE.to_vec())]);
        while client.write(pd.begin().await.0, &writes).await != Outcome::Committed {
            self.sleep(50).await;
        }
        let (ts, _) = pd.begin().await;
        // The read resolves a lock that would hold back the safe timestamp.
        let found = client.get(&self.txn_key(), ts).await;
        assert_eq!(found.as_deref(), Some(TXN_VALUE), "the leader's read");
        ts
    }

    /// Returns whether a replica serves a stale read, which must see [`Pair::commit`].
    async fn stale_read(&self, replica: &Peer, ts: TimeStamp) -> bool {
        let mut ctx = self.context_of(replica);
        ctx.set_stale_read(true);

        let get = requests::get(self.txn_key(), ts.into_inner());
        let Reply::Response(Ok(found)) = self.client.send_to(ctx, get).await else {
            return false;
        };
        assert!(
            found.as_deref() == Some(TXN_VALUE),
            "a stale read misses a committed write"
        );
        true
    }

    /// Returns whether the merge was prepared.
    async fn merge(&self) -> bool {
        if self.client.cluster.sizes.has_tikv_store {
            return false;
        }

        let target = self.route(1).region;
        let ctx = self.route(0).context();
        let reply = self.client.send_to(ctx, |store: &StoreStorage, ctx| {
            store.engine().merge_region(ctx, target).err_into().boxed()
        });
        matches!(reply.await, Reply::Response(Ok(_)))
    }

    /// A follower read waits for apply, and a write commits that the leader cannot apply yet.
    async fn follower_applies_before_its_leader(&self) {
        let (cluster, leader) = (&self.client.cluster, self.route(0).leader);
        let Some(follower) = self.follower(PeerRole::Voter) else {
            return;
        };
        let hang =
            |store_id, millis| cluster.hang(store_id, APPLIERS, Duration::from_millis(millis));
        let reads = async {
            let earlier = self.get(&follower).await;
            let later = self.get(&leader).await;
            if earlier.is_some() && later.is_some() {
                assert!(
                    earlier <= later,
                    "a follower read {earlier:?}, and then its leader {later:?}"
                );
                cluster.count("leader read after a follower read");
            }
        };
        let stalled_writes = async {
            self.sleep(20).await;
            let next = self.sleep(20).then(|()| self.try_put(0, 4));
            join!(hang(leader.get_store_id(), 600), self.try_put(0, 3), next);
        };
        let schedule = async {
            self.put(0, 1).await;
            self.put(0, 2).await;
            join!(reads, stalled_writes);
        };
        join!(hang(follower.get_store_id(), 150), schedule);
    }

    /// A leader with a full apply backlog skips its rounds, and so sends no Raft heartbeats. Its
    /// store keeps the support of the others, so the lease does not expire by itself.
    /// [`leases`](crate::leases) and the store's invariants check that the leader ends it.
    async fn leader_is_deposed_while_apply_is_stuck(&self) {
        let leader_store = self.route(0).leader.get_store_id();
        let hang = self
            .client
            .cluster
            .hang(leader_store, APPLIERS, UNTIL_DEPOSED);

        let stuck_write = self.try_put(0, 1);
        let backlog = async {
            // With the same key, this write would wait for the latch of the first.
            let key = [&*self.keys[0], b"backlog"].concat();
            let value = vec![2; SMALL_APPLY_BACKLOG as usize];

            self.sleep(100).await;
            self.try_put_pair(0, &key, &value).await
        };
        join!(hang, stuck_write, backlog);

        // The region must serve again.
        self.put(0, 3).await;
    }

    /// A store gets `CommitMerge` before its source knows that the last write is committed.
    async fn source_lags_on_one_store(&self) {
        let Some(follower) = self.follower(PeerRole::Voter) else {
            return;
        };
        self.put(0, 1).await;
        self.sleep(10).await;
        self.block(0, follower.get_store_id());
        if self.merge().await {
            self.client.cluster.count("merge with a lagging source");
        }
        self.sleep(1_000).await;
    }

    /// `CommitMerge` would not carry the entry that the learner lacks.
    async fn learner_lags(&self) {
        let Some(learner) = self.follower(PeerRole::Learner) else {
            return;
        };
        self.block(0, learner.get_store_id());
        self.put(0, 1).await;
        assert!(
            !self.merge().await,
            "a merge starts although a learner lacks a write"
        );
        self.client
            .cluster
            .count("merge rejected for a lagging learner");
    }

    /// All stores restart while the target cannot commit the merge.
    async fn stores_restart_during_a_merge(&self) {
        let cluster = &self.client.cluster;
        (1..=STORES).for_each(|store_id| self.block(1, store_id));
        if !self.merge().await {
            return;
        }
        self.sleep(1_500).await;
        (1..=STORES).for_each(|store_id| cluster.crash(store_id));
        (1..=STORES).for_each(|store_id| cluster.start(store_id));
        for _ in 0..10 {
            self.sleep(400).await;
            assert!(
                !self.try_put(0, 1).await,
                "the source of a merge accepts a write"
            );
        }
        cluster.count("stores restarted during a merge");
    }

    /// A replica gets a new safe timestamp, but not the log entries that it depends on.
    async fn stale_read_on_a_lagging_replica(&self) {
        let cluster = &self.client.cluster;
        let Some(learner) = self.follower(PeerRole::Learner) else {
            return;
        };
        let (_, _guard) = cluster.pd.begin().await;
        self.block(0, learner.get_store_id());
        let ts = self.commit().await;
        self.sleep(2_000).await;
        if !self.stale_read(&learner, ts).await {
            cluster.count("stale read rejected by a lagging replica");
        }
    }

    /// A replica has deleted its data for a snapshot, and a full log disk stalls the restore.
    async fn stale_read_during_a_restore(&self) {
        let cluster = &self.client.cluster;
        let Some(follower) = self.follower(PeerRole::Learner) else {
            return;
        };
        let (store_id, (_, _guard)) = (follower.get_store_id(), cluster.pd.begin().await);
        let ts = self.commit().await;
        self.sleep(2_000).await;
        if !self.stale_read(&follower, ts).await {
            return;
        }
        self.block(0, store_id);
        for value in 0..=u8::MAX {
            self.put(0, value).await;
        }
        self.sleep(2_000).await;
        cluster.network.heal();
        let (restorers, length) = ("snapshot-take", Duration::from_secs(3));
        cluster.hang(store_id, restorers, length).await;
        cluster.raft_log(store_id).fill_disk(true);
        self.sleep(200).await;
        let key = keys::data_key(&self.keys[0]);
        let is_deleted = cluster
            .disk(store_id)
            .get(Cf::Default, &key)
            .unwrap()
            .is_none();
        if !self.stale_read(&follower, ts).await && is_deleted {
            cluster.count("stale read rejected during a restore");
        }
        cluster.raft_log(store_id).fill_disk(false);
    }
}
