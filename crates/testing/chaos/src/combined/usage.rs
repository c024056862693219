//! Watches the memory and the disk space of the servers, and notices their log purges.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use test_cluster::anonymous_bytes;

use super::history::Time;
use super::operations::Operation;
use super::profile::{MEMORY_LIMIT_BYTES, MIB, Profile};
use super::world::World;
use crate::cluster::{Cluster, Server};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// A Raft log may exceed its bound for this long, which covers a fault that stalls its purges.
const LOG_EXCESS_TIME_MAX: Duration = Duration::from_secs(12);
/// The space for metadata, the WAL, and the files that are in use.
const OVERHEAD_BYTES: u64 = 8 * MIB;
/// The space for the active files of the Raft log.
const LOG_OVERHEAD_BYTES: u64 = 2 * MIB;

#[derive(Default)]
struct LogSample {
    pid: u32,
    files: BTreeSet<OsString>,
    /// Since when the log has exceeded its bound in this run of the server.
    too_large_since: Option<Time>,
}

#[derive(Default)]
pub(super) struct Usage {
    sampled: Time,
    /// By server.
    logs: Vec<LogSample>,
}

/// Returns the names of the files in a directory, and the sum of their lengths. A server may delete
/// files meanwhile.
fn list(directory: &Path) -> (BTreeSet<OsString>, u64) {
    let mut names = BTreeSet::new();
    let mut bytes = 0;
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        names.insert(entry.file_name());
        bytes += entry.metadata().map_or(0, |metadata| metadata.len());
    }
    (names, bytes)
}

/// The log is compacted at 1.5 times the purge threshold, and a rewrite copies what is left.
fn log_bytes_max(profile: &Profile) -> u64 {
    3 * profile.purge_threshold_bytes + LOG_OVERHEAD_BYTES
}

impl Usage {
    /// Fails if a running server exceeds its memory limit, or keeps too large a Raft log.
    pub(super) fn sample(&mut self, cluster: &mut Cluster, world: &World) -> anyhow::Result<()> {
        let now = world.now();
        if now < self.sampled + SAMPLE_INTERVAL {
            return Ok(());
        }
        let last_sample = std::mem::replace(&mut self.sampled, now);
        self.logs
            .resize_with(cluster.servers.len(), LogSample::default);

        for (number, server) in cluster.servers.iter_mut().enumerate() {
            if server.process().exit_status()?.is_some() {
                continue;
            }

            let pid = server.process().pid();
            let memory = anonymous_bytes(pid).unwrap_or(0);
            ensure!(
                memory <= MEMORY_LIMIT_BYTES,
                "server {number} uses {memory} bytes of memory"
            );

            let (files, bytes) = list(&server.data_directory().join("raft"));
            let mut earlier = std::mem::take(&mut self.logs[number]);
            if earlier.pid != pid {
                earlier = LogSample::default();
            }
            if !earlier.files.is_subset(&files) {
                world.note_activity_everywhere(Operation::LogPurge, last_sample);
            }

            let is_too_large = bytes > log_bytes_max(&world.profile);
            let too_large_since = is_too_large.then(|| earlier.too_large_since.unwrap_or(now));
            ensure!(
                too_large_since.is_none_or(|since| now < since + LOG_EXCESS_TIME_MAX),
                "the Raft log of server {number} stays too large: {bytes} bytes"
            );
            self.logs[number] = LogSample {
                pid,
                files,
                too_large_since,
            };
        }
        Ok(())
    }
}

/// Returns the directory that takes too much space on an idle server after GC and a compaction.
/// `live_bytes` is the size of all values that a client can read.
pub(super) fn excess(server: &Server, profile: &Profile, live_bytes: u64) -> Option<String> {
    let bounds = [
        ("db", 2 * live_bytes + OVERHEAD_BYTES),
        ("raft", log_bytes_max(profile)),
        ("import", OVERHEAD_BYTES),
        ("snap", 0),
        ("moving/made", 0),
        ("moving/received", 0),
    ];
    bounds.into_iter().find_map(|(name, bytes_max)| {
        let directory = server.data_directory().join(name);
        let (_, bytes) = list(&directory);
        let directory = directory.display();
        (bytes > bytes_max).then(|| format!("{directory} has {bytes} bytes, above {bytes_max}"))
    })
}
