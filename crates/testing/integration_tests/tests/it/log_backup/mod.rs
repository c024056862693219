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
use std::path::{Path, PathBuf};

use client::{Client, KeySpan, TimeStamp};
use futures::TryStreamExt as _;
use grpcio::Channel;
use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{ServerBuilder, TikvServer, get, last_document, request};

use crate::bulk::store::files_below;
use crate::change_feed::{connect, text_of};
use crate::failures::{ctl, eventually, text};
use crate::wire;

const FREQUENT_FLUSHES: &str = "[log-backup]\nmax-flush-interval = '1s'\n";

type Pairs = BTreeMap<String, String>;

/// A server with one region, and the destination of its log.
struct Source {
    server: TikvServer,
    client: Client,
    destination: String,
    home: TempDir,
}

impl Source {
    /// `config` continues the section `log-backup`.
    async fn start(config: &str) -> Source {
        Source::start_as(TikvServer::builder(), config).await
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
            destination: home.path().join("log").display().to_string(),
            server,
            home,
        }
    }

    fn directory(&self) -> PathBuf {
        self.home.path().join("log")
    }

    fn pd_channel(&self) -> Channel {
        wire::channel(&self.server.pd_endpoints()[0])
    }

    async fn now(&self) -> TimeStamp {
        self.client.timestamp().await.unwrap()
    }

    fn run(&self, words: &str) -> String {
        run(&self.server, &words.replace("DEST", &self.destination)).unwrap()
    }

    fn fail(&self, words: &str) -> String {
        run(&self.server, &words.replace("DEST", &self.destination)).unwrap_err()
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
        let mut objects = files_below(&self.directory().join("v1"));

        objects.retain(|path| has_extension(path, extension));
        objects.sort();
        objects
    }

    /// Returns the description that `log verify` gives of the log.
    fn verified_log(&self) -> Value {
        let output = ctl(
            &self.server.pd_endpoints(),
            &format!("--json log verify {}", self.destination),
        );

        last_document(&output.stdout).unwrap_or_else(|| panic!("{}", text(&output)))
    }

    /// Returns the ends of the restorable windows.
    fn window_ends(&self) -> Vec<TimeStamp> {
        let log = self.verified_log();

        let end_of =
            |window: &Value| TimeStamp::new(window["to"].as_str().unwrap().parse().unwrap());
        log["windows"]
            .as_array()
            .unwrap()
            .iter()
            .map(end_of)
            .collect()
    }

    /// Returns the global checkpoint in PD.
    fn checkpoint(&self) -> TimeStamp {
        let output = ctl(&self.server.pd_endpoints(), "--json log status");
        let status: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)));

        TimeStamp::new(
            status["task"]["checkpoint"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap(),
        )
    }

    async fn until_restorable(&self, ts: TimeStamp) {
        eventually("the log has the time", || {
            self.window_ends().last() >= Some(&ts)
        })
        .await;
    }

    /// Restores the log into a new server, and returns what that has.
    async fn restored(&self, time: impl std::fmt::Display) -> Pairs {
        let target = TikvServer::start().await.unwrap();
        run(
            &target,
            &format!("restore {} --to-time {time}", self.destination),
        )
        .unwrap();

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
        let pd = self.server.pd_endpoints()[0].parse().unwrap();
        let listing = get(pd, "/pd/api/v1/gc/safepoint").await.unwrap().body;
        let listing: Value = serde_json::from_str(&listing).unwrap();

        let barriers = listing["service_gc_safe_points"].as_array().unwrap().iter();
        let ids = barriers.map(|barrier| barrier["service_id"].as_str().unwrap().to_owned());
        ids.filter(|id| id != "gc_worker").collect()
    }
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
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
