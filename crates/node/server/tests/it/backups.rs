//! Jobs of the `bulk` crate on a single node. A test interrupts a job between two of its phases,
//! so the result does not depend on timing.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bulk::{
    Backup, BackupOptions, Cluster, Error, Event, KeyRange, Location, LogOptions, Monitor, Restore,
    RestoreOptions,
};
use client::Client;
use futures::executor::block_on;
use server::Node;

use crate::fixture::{config, start, stop};

const KEY: &str = "k";
const VALUE: &str = "v";

/// A prepared restore checks again that its range is empty, and then loads it.
const PHASES_UNTIL_LOADED: usize = 2;

/// Interrupts the jobs that use its monitor.
#[derive(Default)]
struct Interrupter {
    /// Zero unless an interruption is planned.
    phases_left: Arc<AtomicUsize>,
}

impl Interrupter {
    fn monitor(&self) -> Monitor {
        let phases_left = Arc::clone(&self.phases_left);
        let should_stop = Arc::new(AtomicBool::new(false));
        let monitor = Monitor::new().stop_when(Arc::clone(&should_stop));

        monitor.on_event(move |event| {
            let count_down = |left: usize| left.checked_sub(1);

            if event == Event::PhaseEnded
                && phases_left.try_update(Ordering::Relaxed, Ordering::Relaxed, count_down) == Ok(1)
            {
                should_stop.store(true, Ordering::Relaxed);
            }
        })
    }

    fn interrupt_after_phases(&self, count: usize) {
        self.phases_left.store(count, Ordering::Relaxed);
    }
}

fn client_config(node: &Node) -> client::Config {
    client::Config::new(&node.addrs().pd.join(","))
}

fn connect(node: &Node, monitor: Monitor) -> Cluster {
    Cluster::connect(client_config(node), monitor).unwrap()
}

fn start_with_one_key(data_dir: &Path) -> Node {
    let node = start(data_dir);

    let client = block_on(Client::connect_with(client_config(&node))).unwrap();
    block_on(client.transact(async |txn| txn.put(KEY, VALUE).await)).unwrap();
    block_on(client.close());

    node
}

fn back_up(node: &Node, location: &Location, monitor: Monitor) -> bulk::Result<()> {
    let cluster = connect(node, monitor);
    Backup::prepare(&cluster, location, &BackupOptions::default())?.run()?;
    Ok(())
}

#[test]
fn resumed_backup_copies_a_range_again_if_its_file_is_missing() {
    let data_dir = tempfile::tempdir().unwrap();
    let node = start_with_one_key(data_dir.path());

    let backup_dir = tempfile::tempdir().unwrap();
    let location = Location::new(backup_dir.path().to_str().unwrap());

    // The backup copies the transactional keys, and stops before the raw ones.
    let interrupter = Interrupter::default();
    interrupter.interrupt_after_phases(1);
    let result = back_up(&node, &location, interrupter.monitor());
    assert_eq!(result, Err(Error::Interrupted));

    // The SSTs of each store are in a directory that is named after its id.
    let store_id = node.identity().store_id;
    fs::remove_dir_all(backup_dir.path().join(store_id.to_string())).unwrap();

    back_up(&node, &location, Monitor::new()).unwrap();
    bulk::verify(&location, &Monitor::new()).unwrap();

    stop(node);
}

#[test]
fn resumed_restore_loads_a_key_that_a_client_has_deleted_meanwhile() {
    let backup_dir = tempfile::tempdir().unwrap();
    let location = Location::new(backup_dir.path().to_str().unwrap());

    let source_dir = tempfile::tempdir().unwrap();
    let source = start_with_one_key(source_dir.path());
    back_up(&source, &location, Monitor::new()).unwrap();
    stop(source);

    let target_dir = tempfile::tempdir().unwrap();
    let target = start(target_dir.path());
    let chain = [location];
    let options = RestoreOptions::default();

    // The restore loads the key, and stops before it compares the checksums.
    let interrupter = Interrupter::default();
    let cluster = connect(&target, interrupter.monitor());
    let restore = Restore::prepare(&cluster, &chain, &options).unwrap();
    interrupter.interrupt_after_phases(PHASES_UNTIL_LOADED);
    assert_eq!(restore.run(), Err(Error::Interrupted));
    drop(cluster);

    let client = block_on(Client::connect_with(client_config(&target))).unwrap();
    let expected = Some(VALUE.as_bytes().to_vec());
    assert_eq!(block_on(client.get(KEY)).unwrap(), expected);
    block_on(client.transact(async |txn| txn.delete(KEY).await)).unwrap();

    let cluster = connect(&target, Monitor::new());
    let restore = Restore::prepare(&cluster, &chain, &options).unwrap();
    restore.run().unwrap();
    assert_eq!(block_on(client.get(KEY)).unwrap(), expected);

    block_on(client.close());
    drop(cluster);
    stop(target);
}

#[test]
fn prepared_restore_yields_to_one_that_has_come_first() {
    let backup_dir = tempfile::tempdir().unwrap();
    let chain_of = |name| {
        [Location::new(
            backup_dir.path().join(name).to_str().unwrap(),
        )]
    };
    let fast_chain = chain_of("fast");
    let slow_chain = chain_of("slow");

    let source_dir = tempfile::tempdir().unwrap();
    let source = start_with_one_key(source_dir.path());
    for [location] in [&fast_chain, &slow_chain] {
        back_up(&source, location, Monitor::new()).unwrap();
    }
    stop(source);

    let target_dir = tempfile::tempdir().unwrap();
    let target = start(target_dir.path());
    let options = RestoreOptions::default();

    let cluster = connect(&target, Monitor::new());
    let prepare = |chain| Restore::prepare(&cluster, chain, &options).unwrap();
    let beside_fast = prepare(&slow_chain);
    let after_fast = prepare(&slow_chain);
    let twin_of_fast = prepare(&fast_chain);

    let interrupter = Interrupter::default();
    let interrupted_cluster = connect(&target, interrupter.monitor());
    let fast = Restore::prepare(&interrupted_cluster, &fast_chain, &options).unwrap();
    interrupter.interrupt_after_phases(PHASES_UNTIL_LOADED);
    assert_eq!(fast.run(), Err(Error::Interrupted));
    drop(interrupted_cluster);

    for restore in [twin_of_fast, beside_fast] {
        let error = restore.run().unwrap_err().to_string();
        assert!(error.contains("another restore"), "{error}");
    }

    prepare(&fast_chain).run().unwrap();
    assert_eq!(after_fast.run(), Err(Error::TargetNotEmpty));
    assert_eq!(cluster.abandon_restores(), Ok(0));

    drop(cluster);
    stop(target);
}

/// Every key begins with the prefix of its keyspace, so such a log would record nothing.
#[test]
fn log_backup_of_a_range_needs_a_keyspace_under_api_v2() {
    let data_dir = tempfile::tempdir().unwrap();
    let mut config = config(data_dir.path());
    config.storage.api_version = 2;
    config.storage.enable_ttl = true;
    let node = Node::start(config).unwrap();

    let log_dir = tempfile::tempdir().unwrap();
    let location = Location::new(log_dir.path().to_str().unwrap());
    let mut options = LogOptions::default();
    options.range = KeyRange::with_prefix(b"t");

    let result = connect(&node, Monitor::new()).start_log(&location, &options);
    assert_eq!(result.err(), Some(Error::NeedsKeyspace));

    stop(node);
}

#[test]
fn backup_succeeds_although_it_cannot_delete_its_checkpoint() {
    let data_dir = tempfile::tempdir().unwrap();
    let node = start_with_one_key(data_dir.path());

    let backup_dir = tempfile::tempdir().unwrap();
    let location = Location::new(backup_dir.path().to_str().unwrap());
    let cluster = connect(&node, Monitor::new());
    let backup = Backup::prepare(&cluster, &location, &BackupOptions::default()).unwrap();

    // Unlike a missing permission, a directory makes the deletion fail for root too.
    let checkpoint = backup_dir.path().join("backup.checkpoint");
    fs::remove_file(&checkpoint).unwrap();
    fs::create_dir(&checkpoint).unwrap();

    backup.run().unwrap();
    bulk::verify(&location, &Monitor::new()).unwrap();

    drop(cluster);
    stop(node);
}

#[test]
fn later_run_of_the_same_backup_does_not_replace_the_first() {
    let data_dir = tempfile::tempdir().unwrap();
    let node = start_with_one_key(data_dir.path());

    let backup_dir = tempfile::tempdir().unwrap();
    let location = Location::new(backup_dir.path().to_str().unwrap());
    let cluster = connect(&node, Monitor::new());
    let prepare = || Backup::prepare(&cluster, &location, &BackupOptions::default()).unwrap();

    // The second run has its own snapshot, as if it had taken the checkpoint for too old.
    let slow = prepare();
    fs::remove_file(backup_dir.path().join("backup.checkpoint")).unwrap();
    let completed = prepare().run().unwrap();

    std::assert_matches!(slow.run(), Err(Error::Invalid(_)));
    assert_eq!(bulk::verify(&location, &Monitor::new()), Ok(completed));

    drop(cluster);
    stop(node);
}

#[test]
fn destination_of_an_unfinished_backup_admits_no_other_job() {
    let data_dir = tempfile::tempdir().unwrap();
    let node = start_with_one_key(data_dir.path());

    let backup_dir = tempfile::tempdir().unwrap();
    let location = Location::new(backup_dir.path().to_str().unwrap());
    let cluster = connect(&node, Monitor::new());
    let owner = Backup::prepare(&cluster, &location, &BackupOptions::default()).unwrap();

    // The other jobs look at the destination before the first checkpoint is there.
    fs::remove_file(backup_dir.path().join("backup.checkpoint")).unwrap();

    let mut other_keys = BackupOptions::default();
    other_keys.range = KeyRange::with_prefix(KEY.as_bytes());
    let other_backup = Backup::prepare(&cluster, &location, &other_keys).err();
    std::assert_matches!(other_backup, Some(Error::Invalid(_)));

    let log = cluster.start_log(&location, &LogOptions::default());
    std::assert_matches!(log, Err(Error::Invalid(_)));
    assert_eq!(cluster.log_task(), Ok(None));

    owner.run().unwrap();

    drop(cluster);
    stop(node);
}

#[test]
fn backup_fails_if_another_job_has_replaced_its_lock() {
    let data_dir = tempfile::tempdir().unwrap();
    let node = start_with_one_key(data_dir.path());

    let backup_dir = tempfile::tempdir().unwrap();
    let location = Location::new(backup_dir.path().to_str().unwrap());
    let cluster = connect(&node, Monitor::new());
    let backup = Backup::prepare(&cluster, &location, &BackupOptions::default()).unwrap();

    // BR does this, and so does any job on a server that ignores the condition of a put.
    fs::write(backup_dir.path().join("backup.lock"), "of another job").unwrap();

    std::assert_matches!(backup.run(), Err(Error::Invalid(_)));
    assert!(!backup_dir.path().join("backupmeta").exists());

    drop(cluster);
    stop(node);
}

#[test]
fn backup_without_keys_frees_its_destination() {
    let data_dir = tempfile::tempdir().unwrap();
    let node = start_with_one_key(data_dir.path());

    let backup_dir = tempfile::tempdir().unwrap();
    let location = Location::new(backup_dir.path().to_str().unwrap());
    let cluster = connect(&node, Monitor::new());

    let mut mistyped = BackupOptions::default();
    mistyped.range = KeyRange::with_prefix(b"typo");
    let backup = Backup::prepare(&cluster, &location, &mistyped).unwrap();
    assert_eq!(backup.run(), Err(Error::NoKeys));

    back_up(&node, &location, Monitor::new()).unwrap();

    drop(cluster);
    stop(node);
}
