//! Jobs of the `bulk` crate on a single node. A test interrupts a job between two of its phases, or
//! writes between them, so the result does not depend on timing.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bulk::{
    AscendingImport, Backup, BackupOptions, Cluster, Error, Event, ImportOptions, KeyKind,
    KeyRange, Location, LogOptions, Monitor, Order, Restore, RestoreOptions, Undo, UndoOptions,
    Visit,
};
use client::Client;
use futures::executor::block_on;
use server::Node;
use tempfile::TempDir;
use test_case::test_case;

use crate::fixture::{config, start, stop};

const KEY: &str = "k";
const VALUE: &str = "v";
const CLIENT_VALUE: &str = "of a client";

/// A prepared restore checks again that its range is empty, and then loads it.
const PHASES_UNTIL_CHECKED: usize = 1;
const PHASES_UNTIL_LOADED: usize = 2;

/// Runs an action when a job that uses its monitor has ended a number of phases.
#[derive(Default)]
struct PhaseTrigger {
    /// Zero unless the action is planned.
    phases_left: Arc<AtomicUsize>,
}

impl PhaseTrigger {
    fn monitor(&self, action: impl Fn() + Send + Sync + 'static) -> Monitor {
        let phases_left = Arc::clone(&self.phases_left);

        Monitor::new().on_event(move |event| {
            let count_down = |left: usize| left.checked_sub(1);

            if event == Event::PhaseEnded
                && phases_left.try_update(Ordering::Relaxed, Ordering::Relaxed, count_down) == Ok(1)
            {
                action();
            }
        })
    }

    /// Returns a monitor whose action interrupts the job.
    fn interrupting_monitor(&self) -> Monitor {
        let should_stop = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&should_stop);

        self.monitor(move || flag.store(true, Ordering::Relaxed))
            .stop_when(should_stop)
    }

    fn fire_after_phases(&self, count: usize) {
        self.phases_left.store(count, Ordering::Relaxed);
    }
}

/// A directory for one backup or log.
struct Destination(TempDir);

impl Destination {
    fn new() -> Destination {
        Destination(tempfile::tempdir().unwrap())
    }

    /// Returns a complete backup of [`KEY`], whose source is gone.
    fn with_backup() -> Destination {
        let destination = Destination::new();

        let source = TestNode::with_one_key();
        source.back_up(&destination, Monitor::new()).unwrap();
        source.stop();

        destination
    }

    fn location(&self) -> Location {
        Location::new(self.0.path().to_str().unwrap())
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn prepare_backup<'a>(&self, cluster: &'a Cluster) -> Backup<'a> {
        Backup::prepare(cluster, &self.location(), &BackupOptions::default()).unwrap()
    }

    fn prepare_restore<'a>(&self, cluster: &'a Cluster) -> Restore<'a> {
        Restore::prepare(cluster, &[self.location()], &RestoreOptions::default()).unwrap()
    }

    fn verify(&self) -> bulk::Result<bulk::BackupSummary> {
        bulk::verify(&self.location(), &Monitor::new())
    }
}

/// A running node with its data directory, a client and a connection for jobs.
struct TestNode {
    cluster: Cluster,
    client: Client,
    node: Node,
    _data_dir: TempDir,
}

impl TestNode {
    fn of(node: Node, data_dir: TempDir) -> TestNode {
        TestNode {
            cluster: Cluster::connect(client_config(&node), Monitor::new()).unwrap(),
            client: block_on(Client::connect_with(client_config(&node))).unwrap(),
            node,
            _data_dir: data_dir,
        }
    }

    fn empty() -> TestNode {
        let data_dir = tempfile::tempdir().unwrap();
        TestNode::of(start(data_dir.path()), data_dir)
    }

    fn with_one_key() -> TestNode {
        let node = TestNode::empty();
        put(&node.client, VALUE);
        node
    }

    fn connect(&self, monitor: Monitor) -> Cluster {
        Cluster::connect(client_config(&self.node), monitor).unwrap()
    }

    fn back_up(&self, destination: &Destination, monitor: Monitor) -> bulk::Result<()> {
        let cluster = self.connect(monitor);
        destination.prepare_backup(&cluster).run().map(drop)
    }

    /// Runs a restore that loads its keys, and stops before it compares the checksums.
    fn interrupt_restore(&self, backup: &Destination) {
        let trigger = PhaseTrigger::default();
        let cluster = self.connect(trigger.interrupting_monitor());
        let restore = backup.prepare_restore(&cluster);

        trigger.fire_after_phases(PHASES_UNTIL_LOADED);
        assert_eq!(restore.run(), Err(Error::Interrupted));
    }

    /// Returns the value of [`KEY`].
    fn value(&self) -> Option<String> {
        let value = block_on(self.client.get(KEY)).unwrap();
        value.map(|bytes| String::from_utf8(bytes).unwrap())
    }

    fn stop(self) {
        drop(self.cluster);
        block_on(self.client.close());
        stop(self.node);
    }
}

fn client_config(node: &Node) -> client::Config {
    client::Config::new(&node.addrs().pd.join(","))
}

fn put(client: &Client, value: &'static str) {
    block_on(client.transact(async |txn| txn.put(KEY, value).await)).unwrap();
}

#[test]
fn resumed_backup_copies_a_range_again_if_its_file_is_missing() {
    let source = TestNode::with_one_key();
    let destination = Destination::new();

    // The backup copies the transactional keys, and stops before the raw ones.
    let trigger = PhaseTrigger::default();
    trigger.fire_after_phases(1);
    let result = source.back_up(&destination, trigger.interrupting_monitor());
    assert_eq!(result, Err(Error::Interrupted));

    // The SSTs of each store are in a directory that is named after its id.
    let store_id = source.node.identity().store_id;
    fs::remove_dir_all(destination.path_of(&store_id.to_string())).unwrap();

    source.back_up(&destination, Monitor::new()).unwrap();
    destination.verify().unwrap();

    source.stop();
}

#[test_case(PHASES_UNTIL_CHECKED; "before the ingest")]
#[test_case(PHASES_UNTIL_LOADED; "after the ingest")]
fn restore_keeps_the_write_of_a_client_and_fails(phases: usize) {
    let backup = Destination::with_backup();
    let target = TestNode::empty();

    let trigger = PhaseTrigger::default();
    let client = target.client.clone();
    let cluster = target.connect(trigger.monitor(move || put(&client, CLIENT_VALUE)));
    let restore = backup.prepare_restore(&cluster);

    trigger.fire_after_phases(phases);
    std::assert_matches!(restore.run(), Err(Error::Mismatch(_)));
    assert_eq!(target.value().as_deref(), Some(CLIENT_VALUE));

    drop(cluster);
    target.stop();
}

#[test]
fn resumed_restore_loads_a_key_that_a_client_has_deleted_only_on_request() {
    let backup = Destination::with_backup();
    let target = TestNode::empty();

    target.interrupt_restore(&backup);
    assert_eq!(target.value().as_deref(), Some(VALUE));
    block_on(target.client.transact(async |txn| txn.delete(KEY).await)).unwrap();

    let resumed = backup.prepare_restore(&target.cluster).run();
    std::assert_matches!(resumed, Err(Error::Mismatch(_)));
    assert_eq!(target.value(), None);

    let mut options = RestoreOptions::default();
    options.overwrites = true;
    Restore::prepare(&target.cluster, &[backup.location()], &options)
        .and_then(Restore::run)
        .unwrap();
    assert_eq!(target.value().as_deref(), Some(VALUE));

    target.stop();
}

#[test]
fn import_that_overwrites_keeps_the_later_write_of_a_client_and_fails() {
    let target = TestNode::with_one_key();

    let mut options = ImportOptions::default();
    options.overwrites = true;
    let mut import = AscendingImport::prepare(&target.cluster, &options).unwrap();
    let order = import.add(0..1, KEY.as_bytes(), b"imported").unwrap();
    assert_eq!(order, Order::Ascending);

    // The import reads its file after it has taken its timestamp.
    let client = target.client.clone();
    let write = std::sync::Once::new();
    let read_after_the_write = |_, visit: &mut Visit<'_>| {
        write.call_once(|| put(&client, CLIENT_VALUE));

        let _ = visit(KEY.as_bytes(), b"imported");
        Ok(())
    };

    std::assert_matches!(import.run(&read_after_the_write), Err(Error::Mismatch(_)));
    assert_eq!(target.value().as_deref(), Some(CLIENT_VALUE));

    target.stop();
}

#[test]
fn undo_keeps_the_write_of_a_client_since_its_preview_and_fails() {
    let target = TestNode::with_one_key();
    let before_the_mistake = block_on(target.client.timestamp()).unwrap();
    put(&target.client, "mistake");

    let options = UndoOptions {
        kind: KeyKind::Txn,
        range: KeyRange::with_prefix(KEY.as_bytes()),
        ts: before_the_mistake,
        log: None,
        skips_verification: false,
    };
    let undo = Undo::prepare(&target.cluster, &options).unwrap();
    put(&target.client, CLIENT_VALUE);

    let outcome = undo.run();
    std::assert_matches!(outcome, Err(Error::Mismatch(_)));
    assert_eq!(target.value().as_deref(), Some(CLIENT_VALUE));

    target.stop();
}

#[test]
fn prepared_restore_yields_to_one_that_has_come_first() {
    let fast = Destination::with_backup();
    let slow = Destination::with_backup();
    let target = TestNode::empty();

    let beside_fast = slow.prepare_restore(&target.cluster);
    let after_fast = slow.prepare_restore(&target.cluster);
    let twin_of_fast = fast.prepare_restore(&target.cluster);

    target.interrupt_restore(&fast);

    for restore in [twin_of_fast, beside_fast] {
        let error = restore.run().unwrap_err().to_string();
        assert!(error.contains("another restore"), "{error}");
    }

    fast.prepare_restore(&target.cluster).run().unwrap();
    assert_eq!(after_fast.run(), Err(Error::TargetNotEmpty));
    assert_eq!(target.cluster.abandon_restores(), Ok(0));

    target.stop();
}

/// Every key begins with the prefix of its keyspace, so such a log would record nothing.
#[test]
fn log_backup_of_a_range_needs_a_keyspace_under_api_v2() {
    let data_dir = tempfile::tempdir().unwrap();
    let mut config = config(data_dir.path());
    config.storage.api_version = 2;
    config.storage.enable_ttl = true;
    let node = Node::start(config).unwrap();

    let destination = Destination::new();
    let mut options = LogOptions::default();
    options.range = KeyRange::with_prefix(b"t");

    let cluster = Cluster::connect(client_config(&node), Monitor::new()).unwrap();
    let result = cluster.start_log(&destination.location(), &options);
    assert_eq!(result.err(), Some(Error::NeedsKeyspace));

    drop(cluster);
    stop(node);
}

#[test]
fn log_outside_the_allowed_storage_leaves_nothing_behind() {
    let allowed = Destination::new();
    let data_dir = tempfile::tempdir().unwrap();
    let mut config = config(data_dir.path());
    config.backup.allowed_storage = vec![allowed.0.path().display().to_string()];
    let source = TestNode::of(Node::start(config).unwrap(), data_dir);

    let elsewhere = Destination::new();
    let location = Location::new(elsewhere.path_of("new/log").to_str().unwrap());
    let result = source.cluster.start_log(&location, &LogOptions::default());

    let refusal = result.unwrap_err().to_string();
    assert!(refusal.contains("backup.allowed-storage"), "{refusal}");
    assert_eq!(fs::read_dir(elsewhere.0.path()).unwrap().count(), 0);
    assert_eq!(source.cluster.log_task(), Ok(None));

    source.stop();
}

#[test]
fn no_job_gets_a_destination_among_the_bases_of_a_log() {
    let source = TestNode::with_one_key();
    let cluster = &source.cluster;

    let log = Destination::new();
    fs::write(log.path_of("log.json"), "{}").unwrap();
    let location = Location::new(log.path_of("base/7").to_str().unwrap());

    let backup = Backup::prepare(cluster, &location, &BackupOptions::default()).err();
    std::assert_matches!(backup, Some(Error::Invalid(_)));

    let inner_log = cluster.start_log(&location, &LogOptions::default());
    std::assert_matches!(inner_log, Err(Error::Invalid(_)));
    assert!(!log.path_of("base").exists());

    // Without a log above it, the name means nothing.
    fs::remove_file(log.path_of("log.json")).unwrap();
    let backup = Backup::prepare(cluster, &location, &BackupOptions::default()).unwrap();
    backup.run().unwrap();

    source.stop();
}

#[test]
fn backup_succeeds_although_it_cannot_delete_its_checkpoint() {
    let source = TestNode::with_one_key();
    let destination = Destination::new();
    let backup = destination.prepare_backup(&source.cluster);

    // Unlike a missing permission, a directory makes the deletion fail for root too.
    let checkpoint = destination.path_of("backup.checkpoint");
    fs::remove_file(&checkpoint).unwrap();
    fs::create_dir(&checkpoint).unwrap();

    backup.run().unwrap();
    destination.verify().unwrap();

    source.stop();
}

#[test]
fn later_run_of_the_same_backup_does_not_replace_the_first() {
    let source = TestNode::with_one_key();
    let destination = Destination::new();

    // The second run has its own snapshot, as if it had taken the checkpoint for too old.
    let slow = destination.prepare_backup(&source.cluster);
    fs::remove_file(destination.path_of("backup.checkpoint")).unwrap();
    let completed = destination.prepare_backup(&source.cluster).run().unwrap();

    std::assert_matches!(slow.run(), Err(Error::Invalid(_)));
    assert_eq!(destination.verify(), Ok(completed));

    source.stop();
}

#[test]
fn destination_of_an_unfinished_backup_admits_no_other_job() {
    let source = TestNode::with_one_key();
    let cluster = &source.cluster;
    let destination = Destination::new();
    let location = destination.location();
    let owner = destination.prepare_backup(cluster);

    // The other jobs look at the destination before the first checkpoint is there.
    fs::remove_file(destination.path_of("backup.checkpoint")).unwrap();

    let mut other_keys = BackupOptions::default();
    other_keys.range = KeyRange::with_prefix(KEY.as_bytes());
    let other_backup = Backup::prepare(cluster, &location, &other_keys).err();
    std::assert_matches!(other_backup, Some(Error::Invalid(_)));

    let log = cluster.start_log(&location, &LogOptions::default());
    std::assert_matches!(log, Err(Error::Invalid(_)));
    assert_eq!(cluster.log_task(), Ok(None));

    owner.run().unwrap();

    source.stop();
}

#[test]
fn backup_fails_if_another_job_has_replaced_its_lock() {
    let source = TestNode::with_one_key();
    let destination = Destination::new();
    let backup = destination.prepare_backup(&source.cluster);

    // BR does this, and so does any job on a server that ignores the condition of a put.
    fs::write(destination.path_of("backup.lock"), "of another job").unwrap();

    std::assert_matches!(backup.run(), Err(Error::Invalid(_)));
    assert!(!destination.path_of("backupmeta").exists());

    source.stop();
}

#[test]
fn backup_without_keys_frees_its_destination() {
    let source = TestNode::with_one_key();
    let destination = Destination::new();

    let mut mistyped = BackupOptions::default();
    mistyped.range = KeyRange::with_prefix(b"typo");
    let backup = Backup::prepare(&source.cluster, &destination.location(), &mistyped).unwrap();
    assert_eq!(backup.run(), Err(Error::NoKeys));

    source.back_up(&destination, Monitor::new()).unwrap();

    source.stop();
}
