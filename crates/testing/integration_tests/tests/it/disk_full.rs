//! A disk fills up and is freed again: writes are rejected with a clear error, reads continue, no
//! acknowledged write is lost, and service resumes automatically.

use std::time::Duration;

use kvproto::errorpb;
use kvproto::kvrpcpb::{RawDeleteRequest, RawPutRequest};
use tempfile::TempDir;
use test_case::test_case;
use test_cluster::{SmallDisk, TikvServer, Wait};
use test_tools::requests;
use test_tools::tier::time_limit;
use tokio::time::Instant;

use crate::clients::incompressible;
use crate::encryption;
use crate::failures::{ctl, ctl_succeeds, text};
use crate::servers::{data_files, start_one_region};
use crate::wire::{Outcome, Wire, destroy_range};

/// The server checks the disk every second; RocksDB, after an error of its own, every 5 s.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes numbered values, and remembers which were acknowledged.
struct Writer {
    wire: Wire,
    value: Vec<u8>,
    next: u32,
    acknowledged: Vec<u32>,
}

impl Writer {
    async fn new(server: &TikvServer, value_bytes: usize) -> Writer {
        Writer {
            wire: Wire::connect(server).await,
            value: incompressible(value_bytes),
            next: 0,
            acknowledged: Vec::new(),
        }
    }

    /// Writes one value. Returns the region error if it was rejected.
    async fn write(&mut self) -> Option<errorpb::Error> {
        let number = self.next;
        self.next += 1;
        let mut value = self.value.clone();
        value[..4].copy_from_slice(&number.to_be_bytes());

        let mut request = requests::raw_put(key(number), value);
        request.set_context(self.wire.ctx());
        match self.wire.ask(&request).await {
            Outcome::Done(_) => {
                self.acknowledged.push(number);
                None
            }
            Outcome::Region(error) => Some(*error),
            other => panic!("write {number}: {other:?}"),
        }
    }

    /// Writes until a write is rejected because the disk is full.
    async fn until_rejected(&mut self) -> errorpb::Error {
        let deadline = Instant::now() + time_limit(TIMEOUT);
        loop {
            match self.write().await {
                Some(error) if error.has_disk_full() => return error,
                // The disk filled up before the next check.
                Some(error) => assert!(error.has_undetermined_result(), "{error:?}"),
                None => {}
            }
            assert!(Instant::now() < deadline, "never rejected");
        }
    }

    /// Retries until a write is accepted.
    async fn until_accepted(&mut self) {
        let mut wait = Wait::up_to(TIMEOUT);
        while let Some(error) = self.write().await {
            assert!(
                error.has_disk_full() || error.has_undetermined_result(),
                "{error:?}"
            );
            wait.pause(format!("still rejected: {error:?}")).await;
        }
    }

    async fn delete_all(&mut self) {
        self.delete_if(|_| true).await;
    }

    /// Deletes keys one by one. A small disk may briefly be full during a compaction.
    async fn delete_if(&mut self, is_deleted: impl Fn(u32) -> bool) {
        let mut wait = Wait::up_to(TIMEOUT);
        for number in self
            .acknowledged
            .extract_if(.., |number| is_deleted(*number))
        {
            loop {
                let delete = |request: &mut RawDeleteRequest| request.set_key(key(number));
                match self.wire.try_with(delete).await {
                    Outcome::Done(_) => break,
                    Outcome::Region(error) if error.has_disk_full() => {}
                    outcome => panic!("{number}: {outcome:?}"),
                }
                wait.pause(format!("{number} cannot be deleted")).await;
            }
        }
    }

    fn live_bytes(&self) -> u64 {
        (self.acknowledged.len() * self.value.len()) as u64
    }

    async fn check_acknowledged(&self) {
        for &number in &self.acknowledged {
            let response = self.wire.call(requests::raw_get(key(number))).await;
            assert!(!response.has_region_error(), "{response:?}");
            assert!(!response.get_not_found(), "write {number} is lost");
            assert_eq!(response.get_value()[..4], number.to_be_bytes());
        }
    }
}

/// Starts a server on a small disk. The disk, which a test binds first, is dropped after it.
async fn start_in(home: TempDir, config: &str) -> TikvServer {
    let builder = TikvServer::builder().one_region().config(config);
    builder.start_in(home).await.unwrap()
}

fn key(number: u32) -> Vec<u8> {
    format!("disk-full-{number:08}").into_bytes()
}

/// The disk has no space for eight memtables of the default size, so those keep the WAL. With the
/// smaller ones, the writes of each round start a bypass.
#[test_case(""; "with the WAL")]
#[test_case("rocksdb.defaultcf.write-buffer-size = '8MiB'"; "past the WAL")]
#[tokio::test]
async fn writes_resume_after_another_process_fills_and_frees_the_disk(config: &str) {
    let Some((disk, home)) = SmallDisk::mount(192).unwrap() else {
        return;
    };
    let mut server = start_in(home, config).await;
    let mut writer = Writer::new(&server, 8 << 10).await;
    for round in 0..2 {
        for _ in 0..200 {
            assert_eq!(writer.write().await, None);
        }
        disk.fill().unwrap();
        let error = writer.until_rejected().await;
        let first_failed = writer.acknowledged.last().unwrap() + 1;
        assert_eq!(error.get_disk_full().get_store_id().len(), 1, "{error:?}");
        assert!(error.get_message().contains("full"), "{error:?}");
        writer.check_acknowledged().await;
        disk.empty().unwrap();
        writer.until_accepted().await;
        assert_eq!(writer.write().await, None, "round {round}");
        writer.check_acknowledged().await;
        // No key stays blocked, not even that of a write with an undetermined result.
        let next = std::mem::replace(&mut writer.next, first_failed);
        writer.until_accepted().await;
        writer.next = next;
    }
    server.kill().unwrap();
    server.restart().await.unwrap();
    writer.wire = Wire::connect(&server).await;
    writer.check_acknowledged().await;
    assert_eq!(writer.write().await, None);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_store_that_has_used_up_its_capacity() {
    let config = "[raftstore]\ncapacity = \"96MiB\"\n[rocksdb]\nmax-total-wal-size = \"8MiB\"";
    let mut server = start_one_region(config).await;
    let mut writer = Writer::new(&server, 1 << 20).await;
    writer.until_rejected().await;
    writer.check_acknowledged().await;
    // A request that frees space is accepted, and takes effect immediately.
    writer.wire.serve(destroy_range(b"disk", b"e")).await;
    writer.acknowledged.clear();
    writer.until_accepted().await;
    writer.check_acknowledged().await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_store_that_has_filled_itself_is_emptied_by_deletions() {
    let config = "[raftstore]\ncapacity = \"96MiB\"";
    let mut server = start_one_region(config).await;
    let mut writer = Writer::new(&server, 1 << 20).await;
    for _ in 0..2 {
        writer.until_rejected().await;
        writer.check_acknowledged().await;
        writer.delete_all().await;
        writer.until_accepted().await;
        writer.check_acknowledged().await;
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_small_disk_is_emptied_by_deletions() {
    let Some((_disk, home)) = SmallDisk::mount(400).unwrap() else {
        return;
    };
    let mut server = start_in(home, "").await;
    let mut writer = Writer::new(&server, 500_000).await;
    for _ in 0..2 {
        writer.until_rejected().await;
        writer.check_acknowledged().await;
        writer.delete_all().await;
        writer.until_accepted().await;
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn store_at_its_capacity_gets_a_quarter_of_its_blobs_back() {
    let mut server = start_one_region("raftstore.capacity = '96MiB'").await;
    let mut writer = Writer::new(&server, 256_000).await;
    writer.until_rejected().await;
    let written_bytes = writer.live_bytes();

    writer.delete_if(|number| number % 4 == 0).await;

    while writer.live_bytes() < written_bytes * 9 / 10 {
        writer.until_accepted().await;
    }
    writer.check_acknowledged().await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn small_disk_gets_the_space_of_scattered_blobs_back() {
    let Some((_disk, home)) = SmallDisk::mount(400).unwrap() else {
        return;
    };
    let mut server = start_in(home, "").await;
    let mut writer = Writer::new(&server, 256_000).await;
    writer.until_rejected().await;
    let written_bytes = writer.live_bytes();

    writer.delete_if(|number| number % 2 == 0).await;

    while writer.live_bytes() < written_bytes * 3 / 4 {
        writer.until_accepted().await;
    }
    writer.check_acknowledged().await;

    server.stop().await.unwrap();
}

#[tokio::test]
async fn disk_that_is_70_percent_blobs_is_encrypted_by_a_rewrite() {
    const DISK_MIB: u64 = 800;

    let Some((_disk, home)) = SmallDisk::mount(DISK_MIB).unwrap() else {
        return;
    };

    // The default reserve of so small a disk is almost a third of it. The writer knows one region.
    let config = "storage.reserve-space = '80MiB'\n\
        coprocessor = { region-split-size = '1GiB', region-max-size = '2GiB' }";
    let mut server = start_in(home, config).await;
    let mut writer = Writer::new(&server, 500_000).await;
    while writer.live_bytes() < (DISK_MIB << 20) * 7 / 10 {
        writer.until_accepted().await;
    }
    server.stop().await.unwrap();

    let keys = encryption::Site::with_master_key();
    let plain_config = std::fs::read_to_string(server.config_file()).unwrap();
    let config = format!("{plain_config}\n{}", keys.config("master.key"));
    encryption::restart_with(&mut server, &config)
        .await
        .unwrap();
    let plain_files = data_files(&server, "db", "blob");

    ctl_succeeds(&server.pd_endpoints(), "encryption rewrite");

    assert!(!plain_files.is_empty() && !plain_files.iter().any(|file| file.exists()));
    writer.wire = Wire::connect(&server).await;
    writer.check_acknowledged().await;

    server.stop().await.unwrap();
}

#[tokio::test]
async fn compaction_without_room_for_one_blob_file_says_so() {
    let Some((_disk, home)) = SmallDisk::mount(400).unwrap() else {
        return;
    };
    let mut server = start_in(home, "").await;
    let mut writer = Writer::new(&server, 500_000).await;
    while writer.live_bytes() < 60 << 20 {
        writer.until_accepted().await;
    }

    // The first compaction also flushes, and the second leaves one blob file. The restart waits for
    // the deletion of the others.
    crate::corrupt_sst::compact(&server.pd_endpoints());
    crate::corrupt_sst::compact(&server.pd_endpoints());
    server.stop().await.unwrap();
    server.restart().await.unwrap();
    writer.wire = Wire::connect(&server).await;

    // The space that stays free is enough for the SSTs, but not for a copy of that file. The disk
    // must not be full even for a moment: after a failed write, RocksDB rejects any compaction.
    let space = rustix::fs::statvfs(server.data_dir()).unwrap();
    let filler_bytes = usize::try_from(space.f_bavail * space.f_frsize).unwrap() - (10 << 20);
    std::fs::write(server.data_dir().join("filler"), vec![0; filler_bytes]).unwrap();

    let output = ctl(&server.pd_endpoints(), "compact");

    let message = text(&output);
    assert!(!output.status.success(), "{message}");
    assert!(message.contains("blob files were not"), "{message}");
    writer.check_acknowledged().await;

    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_disk_without_free_inodes() {
    let Some((disk, home)) = SmallDisk::mount_for_files(512, 600).unwrap() else {
        return;
    };
    let mut server = start_in(home, "").await;
    let mut writer = Writer::new(&server, 8 << 10).await;
    assert_eq!(writer.write().await, None);
    disk.fill_with_files().unwrap();
    writer.until_rejected().await;
    writer.check_acknowledged().await;
    disk.empty_of_files().unwrap();
    writer.until_accepted().await;
    writer.check_acknowledged().await;
    server.stop().await.unwrap();
}

/// A disk without a reserve is not monitored. An error that RocksDB cannot recover from ends the
/// process, but only once a restart would help.
#[tokio::test]
async fn failed_wal_creation_ends_the_process_once_space_is_free() {
    let Some((disk, home)) = SmallDisk::mount_for_files(512, 600).unwrap() else {
        return;
    };
    // RocksDB needs a new file before the Raft log does.
    let config = "[storage]\nreserve-space = \"0\"\n[rocksdb]\nmax-total-wal-size = \"4MiB\"\n\
        [raft-engine]\ntarget-file-size = \"32MiB\"";
    let mut server = start_in(home, config).await;
    let mut writer = Writer::new(&server, 256 << 10).await;
    disk.fill_with_files().unwrap();
    let deadline = Instant::now() + time_limit(TIMEOUT);
    while writer.write().await.is_none() {
        assert!(Instant::now() < deadline, "never rejected");
    }
    assert!(writer.write().await.unwrap().has_disk_full());
    writer.check_acknowledged().await;
    disk.empty_of_files().unwrap();
    let put = |request: &mut RawPutRequest| request.set_value(b"once more".to_vec());
    writer.wire.try_with(put).await;
    let ended = server.wait(time_limit(TIMEOUT)).await.unwrap();
    assert!(!ended.success());
    assert!(server.log().contains("the disk has free space again"));
    server.restart().await.unwrap();
    writer.wire = Wire::connect(&server).await;
    writer.check_acknowledged().await;
    assert_eq!(writer.write().await, None);
    // Errors in the log are expected here.
    server.kill().unwrap();
}
