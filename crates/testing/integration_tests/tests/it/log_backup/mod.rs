//! Log backup and the restore to a point in time, through `tikv-ctl`.

mod apply;
mod damage;
mod faults;
mod restore;

use std::collections::BTreeMap;
use std::path::PathBuf;

use client::{Client, KeySpan, TimeStamp};
use futures::TryStreamExt as _;
use grpcio::Channel;
use integration_tests::{TikvServer, get, request};
use serde_json::Value;
use tempfile::TempDir;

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
        let builder = TikvServer::builder()
            .one_region()
            .config(&[FREQUENT_FLUSHES, config].concat());
        let server = builder.start().await.unwrap();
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

    /// Returns the ends of the restorable windows.
    fn window_ends(&self) -> Vec<TimeStamp> {
        let output = ctl(
            &self.server.pd_endpoints(),
            &format!("--json log verify {}", self.destination),
        );
        let log: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)));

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

    /// Restores the log into a new server, and compares that with a read of the source.
    async fn assert_restores(&self, ts: TimeStamp) -> Pairs {
        let target = TikvServer::start().await.unwrap();
        run(
            &target,
            &format!("restore {} --to-time {ts}", self.destination),
        )
        .unwrap();

        let restored = connect(&target).await;
        let pairs = pairs_at(&restored, restored.timestamp().await.unwrap()).await;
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

/// Runs `tikv-ctl`, and returns its output as `Ok` if it succeeds.
fn run(server: &TikvServer, words: &str) -> Result<String, String> {
    let output = ctl(&server.pd_endpoints(), words);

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
