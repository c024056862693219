//! Log backup and the restore to a point in time, through `tikv-ctl`.

mod apply;
mod damage;
mod faults;
mod history;
mod maintenance;
mod ranges;
mod restore;
mod slow_commits;
mod undo;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;

use client::{Client, KeySpan, TimeStamp};
use futures::TryStreamExt as _;
use grpcio::Channel;
use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{ServerBuilder, TikvServer, last_document, pd_api, request, until};

use crate::bulk::store::files_with_extension;
use crate::catch_up::metric;
use crate::change_feed::{commit, connect, text_of};
use crate::failures::{ctl, eventually, text};
use crate::wire::{Wire, channel};

const FREQUENT_FLUSHES: &str = "[log-backup]\nmax-flush-interval = '1s'\n";

type Pairs = BTreeMap<String, String>;

/// A server with one region, and the destination of its log.
struct Source {
    server: TikvServer,
    client: Client,
    wire: Wire,
    destination: String,
    home: TempDir,
}

impl Source {
    /// `config` continues the section `log-backup`.
    async fn start(config: &str) -> Source {
        Source::start_as(TikvServer::builder(), config).await
    }

    /// Starts a server and its log.
    async fn logging() -> Source {
        let source = Source::start("").await;
        source.run("log start DEST");
        source
    }

    async fn start_as(builder: ServerBuilder, config: &str) -> Source {
        let builder = builder
            .one_region()
            .config(&[FREQUENT_FLUSHES, config].concat());
        Source::of(builder.start().await.unwrap()).await
    }

    async fn of(server: TikvServer) -> Source {
        let home = TempDir::new().unwrap();

        Source {
            client: connect(&server).await,
            wire: Wire::connect(&server).await,
            destination: home.path().join("log").display().to_string(),
            server,
            home,
        }
    }

    fn directory(&self) -> PathBuf {
        self.home.path().join("log")
    }

    fn pd_channel(&self) -> Channel {
        channel(&self.server.pd_endpoints()[0])
    }

    async fn now(&self) -> TimeStamp {
        self.client.timestamp().await.unwrap()
    }

    /// Returns a new timestamp for a hand-built request.
    async fn ts(&self) -> u64 {
        self.now().await.into_inner()
    }

    /// Stops the server and starts it again.
    async fn restart(&mut self) {
        self.server.stop().await.unwrap();
        self.server.restart().await.unwrap();
    }

    /// Commits pairs, and waits until the log has them.
    async fn commit_logged(&self, pairs: &[(&str, &str)]) -> TimeStamp {
        let commit_ts = commit(&self.client, pairs).await;
        self.until_restorable(commit_ts).await;
        commit_ts
    }

    /// Waits until the log has the present time, and returns that.
    async fn log_present(&self) -> TimeStamp {
        let now = self.now().await;
        self.until_restorable(now).await;
        now
    }

    fn run(&self, words: &str) -> String {
        run(&self.server, &words.replace("DEST", &self.destination)).unwrap()
    }

    fn fail(&self, words: &str) -> String {
        run(&self.server, &words.replace("DEST", &self.destination)).unwrap_err()
    }

    /// Asserts that a command succeeds, and prints `expected`.
    #[track_caller]
    fn prints(&self, words: &str, expected: &str) {
        let output = self.run(words);
        assert!(output.contains(expected), "{words}: {output}");
    }

    /// Asserts that a command fails, and names `cause`.
    #[track_caller]
    fn fails_with(&self, words: &str, cause: &str) {
        let error = self.fail(words);
        assert!(error.contains(cause), "{words}: {error}");
    }

    /// Runs a command beside the test.
    fn spawn(&self, words: &str) -> tokio::task::JoinHandle<Result<String, String>> {
        let endpoints = self.server.pd_endpoints();
        let words = words.replace("DEST", &self.destination);

        tokio::task::spawn_blocking(move || run_at(&endpoints, &words))
    }

    fn status(&self) -> String {
        text(&ctl(&self.server.pd_endpoints(), "status"))
    }

    async fn pairs(&self) -> Pairs {
        pairs_at(&self.client, self.now().await).await
    }

    /// Returns the objects of the stores with an extension, in the order of their names.
    fn objects(&self, extension: &str) -> Vec<PathBuf> {
        let mut objects = files_with_extension(&self.directory().join("v1"), extension);
        objects.sort();
        objects
    }

    /// Returns the result that a command prints in JSON.
    fn json(&self, words: &str) -> Value {
        let output = ctl(&self.server.pd_endpoints(), &format!("--json {words}"));
        last_document(&output.stdout).unwrap_or_else(|| panic!("{}", text(&output)))
    }

    /// Returns the description that `log verify` gives of the log.
    fn verified_log(&self) -> Value {
        self.json(&format!("log verify {}", self.destination))
    }

    /// Returns the ends of the restorable windows.
    fn window_ends(&self) -> Vec<TimeStamp> {
        let log = self.verified_log();

        let windows = log["windows"].as_array().unwrap().iter();
        windows.map(|window| timestamp_in(&window["to"])).collect()
    }

    /// Returns the global checkpoint in PD.
    fn checkpoint(&self) -> TimeStamp {
        timestamp_in(&self.json("log status")["task"]["checkpoint"])
    }

    async fn until_restorable(&self, ts: TimeStamp) {
        eventually("the log has the time", || {
            self.window_ends().last() >= Some(&ts)
        })
        .await;
    }

    async fn until_failed_flush(&self) {
        let failures = ["tikv_log_backup_flush_failures_total ", "tikv_log_backup"];
        let has_failed = async || metric(&self.server, failures).await > 0;
        until("a failed flush", has_failed).await;
    }

    fn restore_into(&self, target: &TikvServer, time: impl Display) -> Result<String, String> {
        let restore = format!("restore {} --to-time {time}", self.destination);
        run(target, &restore)
    }

    /// Restores the log into a new server, and returns what that has.
    async fn restored(&self, time: impl Display) -> Pairs {
        let target = TikvServer::start().await.unwrap();
        self.restore_into(&target, time).unwrap();

        let restored = connect(&target).await;
        pairs_at(&restored, restored.timestamp().await.unwrap()).await
    }

    /// Compares a restore with a read of the source.
    async fn assert_restores(&self, ts: TimeStamp) -> Pairs {
        let pairs = self.restored(ts).await;
        assert!(
            pairs == pairs_at(&self.client, ts).await,
            "{:?} at {ts}",
            pairs.keys()
        );
        pairs
    }

    async fn delete_barriers(&self, is_deleted: impl Fn(&str) -> bool) {
        let pd = self.server.pd_endpoints()[0].parse().unwrap();

        for id in self.barriers().await.iter().filter(|id| is_deleted(id)) {
            let path = format!("/pd/api/v1/gc/safepoint/{id}");
            request(pd, "DELETE", &path, &[], b"").await.unwrap();
        }
    }

    /// Returns the ids of all GC barriers.
    async fn barriers(&self) -> Vec<String> {
        let listing = pd_api::get(self.server.pd_address(), "gc/safepoint");
        let listing = listing.await.unwrap();

        let barriers = listing["service_gc_safe_points"].as_array().unwrap().iter();
        let ids = barriers.map(|barrier| barrier["service_id"].as_str().unwrap().to_owned());
        ids.filter(|id| id != "gc_worker").collect()
    }
}

fn timestamp_in(field: &Value) -> TimeStamp {
    TimeStamp::new(field.as_str().unwrap().parse().unwrap())
}

/// Returns whether a read at `ts` fails, as it does below the GC safe point.
async fn is_collected(client: &Client, ts: TimeStamp) -> bool {
    let snapshot = client.snapshot_at(ts).await.unwrap();
    snapshot.get("k").await.is_err()
}

/// Runs `tikv-ctl`, and returns its output as `Ok` if it succeeds.
fn run(server: &TikvServer, words: &str) -> Result<String, String> {
    run_at(&server.pd_endpoints(), words)
}

fn run_at(pd_endpoints: &[String], words: &str) -> Result<String, String> {
    let output = ctl(pd_endpoints, words);

    match output.status.success() {
        true => Ok(text(&output)),
        false => Err(text(&output)),
    }
}

async fn pairs_at(client: &Client, ts: TimeStamp) -> Pairs {
    let snapshot = client.snapshot_at(ts).await.unwrap();
    let pairs = snapshot
        .scan(KeySpan::from(..))
        .map_ok(|(key, value)| (text_of(&key), text_of(&value)));
    pairs.try_collect().await.unwrap()
}
