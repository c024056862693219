//! Tests of the size of groups and of single changes.

use kvproto::etcdserverpb::DeleteRangeRequest;
use pd_etcd::meta_store::CHANGE_BYTES_MAX;
use pd_etcd::{EtcdChange, EtcdError, EtcdResult, EtcdState, requests};
use runtime::Instant;

use super::*;
use crate::etcd_writes;

const MIB: usize = 1 << 20;
const LEASE: i64 = 7;
const NO_LEASE: i64 = 0;

/// Returns a key of `bytes` with the prefix `k`.
fn key(number: usize, bytes: usize) -> Vec<u8> {
    let mut key = vec![b'k'; bytes];
    key[1..9].copy_from_slice(&(number as u64).to_be_bytes());
    key
}

fn plan_put(etcd: &EtcdState, key: Vec<u8>, lease: i64) -> EtcdResult<Vec<EtcdChange>> {
    let mut request = requests::put(key, "value");
    request.set_lease(lease);

    Ok(etcd.plan_put(&request)?.0)
}

fn plan_prefix_deletion(etcd: &EtcdState) -> EtcdResult<Vec<EtcdChange>> {
    let mut request = DeleteRangeRequest::default();
    request.set_key(b"k".to_vec());
    request.set_range_end(b"l".to_vec());

    Ok(etcd.plan_delete_range(&request)?.0)
}

impl World {
    async fn change_etcd(
        &self,
        plan: impl FnOnce(&EtcdState) -> EtcdResult<Vec<EtcdChange>> + Send + 'static,
    ) -> Result<()> {
        let plan = move |state: &PdState| {
            let changes = plan(state.etcd())?;
            Ok((changes.into_iter().map(Change::Etcd).collect(), ()))
        };

        self.cluster.mutate(plan).await
    }

    /// Puts `count` keys of `bytes` concurrently, and returns the results.
    fn put_keys(&self, count: usize, bytes: usize, lease: i64) -> Vec<Result<()>> {
        let puts = (0..count)
            .map(|number| self.change_etcd(move |etcd| plan_put(etcd, key(number, bytes), lease)));

        self.stepper.block_on(join_all(puts))
    }

    fn expire_leases(&self) {
        let expiry = self.change_etcd(|etcd| Ok(etcd.plan_lease_expire(Instant::MAX)));

        self.stepper.block_on(expiry).unwrap();
    }

    fn revision(&self) -> i64 {
        self.cluster.read(|state| state.etcd().revision())
    }

    fn live_bytes(&self) -> usize {
        self.cluster.read(|state| state.etcd().live_bytes())
    }

    fn largest_batch_bytes(&self) -> usize {
        self.store.largest_bytes.load(Ordering::Relaxed)
    }
}

#[test]
fn concurrent_large_puts_are_spread_over_groups() {
    let world = World::new();

    let results = world.put_keys(40, MIB, NO_LEASE);

    assert!(results.iter().all(Result::is_ok));
    assert!(world.largest_batch_bytes() < GROUP_BYTES_MAX + 2 * MIB);
    assert_eq!(world.on_disk().etcd().revision(), 41);
}

#[test]
fn large_prefix_is_deleted_in_one_revision_and_one_batch() {
    let world = World::new();
    world.put_keys(2500, 8000, NO_LEASE);
    let revision = world.revision();
    let (synced, _) = world.writes();

    let deletion = world.change_etcd(plan_prefix_deletion);
    world.stepper.block_on(deletion).unwrap();

    assert_eq!(world.revision(), revision + 1);
    assert_eq!(world.writes(), (synced + 1, 0));
    assert_eq!(world.on_disk().etcd().live_bytes(), 0);
}

#[test]
fn oversized_change_is_rejected_and_changes_nothing() {
    let world = World::new();
    world.put_keys(33, MIB, NO_LEASE);
    let before = (world.revision(), world.live_bytes(), world.writes());

    let deletion = world.change_etcd(plan_prefix_deletion);
    let result = world.stepper.block_on(deletion);

    let Err(Error::InvalidArgument(reason)) = result else {
        panic!("unexpected result: {result:?}");
    };
    assert!(reason.contains(&CHANGE_BYTES_MAX.to_string()), "{reason}");
    assert_eq!(
        (world.revision(), world.live_bytes(), world.writes()),
        before
    );
    assert!(!world.fatal.load(Ordering::Relaxed));
    assert_eq!(world.increments(1), [Ok(1)]);
}

#[test]
fn lease_takes_only_the_keys_that_can_expire_in_one_revision() {
    let world = World::new();
    let now = world.stepper.clock().now();
    let grant = world.change_etcd(move |etcd| Ok(etcd.plan_lease_grant(LEASE, 10, now)?.0));
    world.stepper.block_on(grant).unwrap();

    let results = world.put_keys(32, MIB, LEASE);

    let errors: Vec<Error> = results.into_iter().filter_map(Result::err).collect();
    assert!(
        matches!(errors[..], [Error::InvalidArgument(_)]),
        "{errors:?}"
    );

    let revision = world.revision();
    world.expire_leases();

    assert_eq!(world.revision(), revision + 1);
    assert_eq!(world.on_disk().etcd().live_bytes(), 0);
}

#[test]
fn oversized_lease_of_an_earlier_release_expires_in_steps() {
    let mut etcd = EtcdState::default();
    let mut batch = MetaBatch::default();
    let mut store = |etcd: &mut EtcdState, changes: Vec<EtcdChange>| {
        for change in changes {
            change.encode(&mut batch).unwrap();
            etcd.apply(change);
        }
    };

    let now = Stepper::new(1).clock().now();
    let (grant, _) = etcd.plan_lease_grant(LEASE, 10, now).unwrap();
    store(&mut etcd, grant);
    for number in 0..34 {
        let put = plan_put(&etcd, key(number, MIB), LEASE).unwrap();
        store(&mut etcd, put);
    }

    let engine = MemEngine::new();
    EngineMetaStore::new(engine.clone()).write(batch).unwrap();
    let world = World::on(engine);

    world.expire_leases();
    assert!(world.live_bytes() > 0);

    world.expire_leases();
    assert_eq!(world.live_bytes(), 0);
    assert!(
        world
            .cluster
            .read(|state| state.etcd().leases().get(LEASE).is_none())
    );
}

#[test]
fn regions_beyond_one_change_are_written_in_several_batches() {
    let world = World::new();
    let put_region = |id: usize| {
        let mut region = Region::default();
        region.set_id(id as u64);
        region.set_start_key(key(id, 4 * MIB));
        region.set_end_key(key(id + 1, 4 * MIB));
        Change::RegionPut(Box::new(RegionInfo::new(region)))
    };
    let changes: Vec<Change> = (1..=5).map(put_region).collect();

    let plan = move |_: &PdState| Ok((changes, ()));
    world.stepper.block_on(world.cluster.mutate(plan)).unwrap();
    world.increments(1);

    assert_eq!(world.writes(), (1, 5));
    assert_eq!(world.on_disk().regions().len(), 5);
}

#[test]
fn durable_read_does_not_look_between_the_steps_of_a_deletion() {
    let world = World::new();
    let cluster = &world.cluster;

    // This is the state in which the writer lets readers in during its first group.
    cluster.shared.write().applied = 1;
    cluster.shared.write().is_deleting = true;

    let mut reading = Box::pin(cluster.read_durable(|state| Ok(state.etcd().revision())));
    assert!(reading.as_mut().now_or_never().is_none());

    let putting = world.change_etcd(|etcd| plan_put(etcd, key(0, 16), NO_LEASE));
    world.stepper.block_on(putting).unwrap();

    assert_eq!(world.stepper.block_on(reading), Ok(2));
}

#[test]
fn queued_overwrites_do_not_outrun_the_compaction_of_history() {
    let world = World::new();
    world.cluster.set_etcd_limits(EtcdLimits {
        history_bytes_max: MIB,
        ..EtcdLimits::default()
    });

    let overwrite = |etcd: &EtcdState| -> EtcdResult<Vec<EtcdChange>> {
        let (changes, _) = etcd.plan_put(&requests::put("k", vec![0_u8; MIB]))?;
        Ok(changes)
    };
    let puts = (0..40).map(|_| world.change_etcd(overwrite));
    let results = world.stepper.block_on(join_all(puts));
    assert!(results.iter().all(Result::is_ok));

    // The live value, twice the limit of history, and what the last group has added.
    let bytes_max = MIB + 2 * MIB + (GROUP_BYTES_MAX + MIB);
    let total_bytes = world.cluster.read(|state| state.etcd().total_bytes());
    assert!(total_bytes <= bytes_max, "{total_bytes}");
    assert_eq!(world.on_disk().etcd().revision(), 41);
}

#[test]
fn store_above_its_limit_rejects_clients_but_leaves_pd_a_reserve() {
    let world = World::new();
    world.put_keys(12, MIB, NO_LEASE);
    world.cluster.set_etcd_limits(EtcdLimits {
        live_bytes_max: MIB,
        ..EtcdLimits::default()
    });

    let put_as_pd = |value_bytes: usize| {
        world.cluster.read(|state| {
            etcd_writes::plan_put(state.etcd(), "own", vec![0_u8; value_bytes]).map(drop)
        })
    };
    assert_eq!(put_as_pd(MIB), Ok(()));
    assert_eq!(put_as_pd(9 * MIB), Err(EtcdError::NoSpace));

    let client_puts = world.put_keys(1, 16, NO_LEASE);
    assert_eq!(client_puts, [Err(Error::Etcd(EtcdError::NoSpace))]);

    let deletion = world.change_etcd(plan_prefix_deletion);
    world.stepper.block_on(deletion).unwrap();
    assert_eq!(world.put_keys(1, 16, NO_LEASE), [Ok(())]);
}
