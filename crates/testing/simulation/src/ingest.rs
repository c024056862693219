//! SST ingest under all faults. Clients write the registers by ingest and by raw puts, so one
//! linearizability check covers the order of both.

use std::time::Duration;

use engine_traits::{Cf, Compression, KvEngine as _};
use futures::{FutureExt as _, TryFutureExt as _, join};
use kvproto::import_sstpb::SSTMeta;
use kvproto::metapb::{PeerRole, Region};
use raftstore::SstId;
use test_tools::requests;

use crate::client::{Client, Reply, is_in_doubt};
use crate::cluster::StoreStorage;
use crate::pd_cluster::Route;
use crate::workloads::Workloads;
use crate::{healing, merges, play};

const FAULTS: Duration = Duration::from_secs(8);
const IMPORTERS: usize = 3;
/// How often a client sends the request for one staged file.
const ATTEMPTS: usize = 2;

pub(crate) async fn run(client: &Client) {
    let cluster = &client.cluster;
    let clock = &cluster.runtime.clock;
    let work = Workloads::open(client).await;
    merges::set_checker(cluster, cluster.rng.chance(1, 2)).await;

    let (mut tasks, end) = work.spawn_under_faults(client, 3, FAULTS);
    for _ in 0..IMPORTERS {
        let (client, work, clock) = (client.clone(), work.clone(), clock.clone());
        tasks.push(cluster.runtime.spawner.spawn(async move {
            while clock.now() < end {
                client.pause(300).await;
                if !client.only_reads() {
                    let write = |key, value| client.ingest(key, value);
                    work.registers.write(&client, write).await;
                }
            }
        }));
    }
    cluster.join_tasks(tasks).await;

    merges::set_checker(cluster, false).await;
    let checks = work.check(client);
    cluster.in_time("the checks did not end", checks).await;
    play::settle(client, clock).await;
    let checked = healing::check_consistency(cluster);
    cluster.in_time("the consistency check", checked).await;
}

impl Client {
    /// Writes `key` by ingest. The file has a second key that a concurrent put also writes, and
    /// nothing later: replicas that order the two differently stay different.
    async fn ingest(&self, key: &[u8], value: u64) -> Reply<()> {
        let cluster = &self.cluster;
        let Some(route) = cluster.pd.route(key, &cluster.rng) else {
            return Reply::Unreachable;
        };
        let (contended, end) = (
            [key, format!("~{value}").as_bytes()].concat(),
            route.region.get_end_key(),
        );
        let mut keys = vec![key];
        keys.extend((end.is_empty() || *contended < *end).then_some(&*contended));
        let Some(sst) = self.stage(&route.region, &keys, value) else {
            return Reply::Unreachable;
        };
        let put = self.send_to(route.context(), requests::raw_put(&contended, "put"));
        join!(self.send_ingest(route, &sst), put).0
    }

    /// Stages a file on the region's running stores, and at times omits one of them. Returns `None`
    /// unless the region has a quorum with the file.
    fn stage(&self, region: &Region, keys: &[&[u8]], value: u64) -> Option<SSTMeta> {
        let (cluster, mut sst) = (&self.cluster, SSTMeta::default());
        let uuid = [cluster.rng.u64(), value].map(u64::to_be_bytes);
        sst.set_uuid(uuid.concat());
        sst.set_cf_name(Cf::Default.name().to_owned());
        sst.set_region_id(region.get_id());
        sst.set_region_epoch(region.get_region_epoch().clone());
        sst.mut_range().set_start(keys[0].to_vec());
        sst.mut_range().set_end(keys[keys.len() - 1].to_vec());
        let peers = region.get_peers().iter();
        let mut may_omit = peers.filter(|it| it.get_role() == PeerRole::Voter).count() >= 3;
        for peer in region.get_peers() {
            let store = cluster.running(peer.get_store_id());
            let Some(store) = store.filter(|_| !cluster.rng.chance(1, 30)) else {
                if !std::mem::take(&mut may_omit) {
                    return None;
                }
                cluster.count("SST not staged on a replica");
                continue;
            };
            let (engine, file) = (
                cluster.disk(peer.get_store_id()),
                store.staged.temp_file().unwrap(),
            );
            let writer = engine.create_file(Cf::Default, file.path(), Compression::Lz4);
            let mut writer = writer.unwrap();
            for key in keys {
                let (key, value) = (keys::data_key(key), value.to_string());
                writer.put(&key, value.as_bytes()).unwrap();
            }
            writer.finish().unwrap();
            store.staged.stage(file, &SstId::of(&sst).unwrap()).unwrap();
        }
        Some(sst)
    }

    /// Sends the request again after a lost response, and at times after a success, as if that
    /// were lost. The file must take effect at most once.
    async fn send_ingest(&self, mut route: Route, sst: &SSTMeta) -> Reply<()> {
        let (cluster, mut outcome) = (&self.cluster, Reply::Unreachable);
        for _ in 0..ATTEMPTS {
            let reply = self.send_to(route.context(), |store: &StoreStorage, ctx| {
                let ingest = store.engine().ingest(ctx, vec![sst.clone()], None);
                ingest.err_into().boxed()
            });
            let was_acknowledged = matches!(outcome, Reply::Response(Ok(())));
            match reply.await {
                Reply::Response(Ok(())) => {
                    assert!(!was_acknowledged, "an SST was ingested twice: {sst:?}");
                    cluster.count("ingest acknowledged");
                    outcome = Reply::Response(Ok(()));
                    if cluster.rng.chance(3, 4) {
                        break;
                    }
                }
                _ if was_acknowledged => cluster.count("repeated ingest rejected"),
                Reply::Response(Err(error)) if !is_in_doubt(&error) => {}
                Reply::Unreachable => {}
                Reply::Response(Err(_)) | Reply::Lost => outcome = Reply::Lost,
            }
            self.pause(200).await;
            let key = sst.get_range().get_start();
            route = cluster.pd.route(key, &cluster.rng).unwrap_or(route);
        }
        outcome
    }
}
