//! The recipes of the manual, run side by side. The test judges them by what the cluster has.

use std::cell::Cell;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{Cluster, TikvServer, Wait, free_address, poll_until, request};
use test_tools::skip::has_programs;
use test_tools::tier::time_limit;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{Api, start, success};
use crate::operations::site::output_of;

const KILLS: usize = 30;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The lock of `lock.py` has expired long before.
const TOO_LONG_WORK: &str = "5";

fn recipe_path(name: &str) -> PathBuf {
    let directory = "../../node/http_api/examples/recipes";
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(directory)
        .join(name)
}

/// A program that is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs the recipes again and again against one address.
struct Users {
    api: Api,
    increments: Cell<usize>,
    is_stopping: Cell<bool>,
}

impl Users {
    fn new(address: SocketAddr) -> Users {
        Users {
            api: Api(address),
            increments: Cell::new(0),
            is_stopping: Cell::new(false),
        }
    }

    fn command(&self, recipe: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new("python3");
        command.arg("-B").arg(recipe_path(recipe));
        command
            .arg(format!("http://{}", self.api.0))
            .args(arguments);

        // The server is local, whatever proxy the environment names.
        command.env("no_proxy", "*");
        command
    }

    async fn run(&self, recipe: &str, arguments: &[&str]) -> String {
        let mut command = self.command(recipe, arguments);
        let output = spawn_blocking(move || output_of(&mut command));
        output.await.unwrap()
    }

    /// Runs `action` at least once, and until the test stops. Returns its results.
    async fn repeat<T>(&self, action: impl AsyncFn(usize) -> T) -> Vec<T> {
        let mut results = Vec::new();

        while results.is_empty() || !self.is_stopping.get() {
            results.push(action(results.len()).await);
        }
        results
    }

    /// Waits until the counter has grown, so the cluster serves.
    async fn until_progress(&self) {
        let wanted = self.increments.get() + 4;
        let increments = async || self.increments.get();
        poll_until(TIMEOUT, increments, |count| *count >= wanted).await;
    }

    async fn pairs(&self, prefix: &str) -> Value {
        let mut pairs = json!({});
        let mut path = format!("/v1/kv?prefix={prefix}");

        loop {
            let page = success(&self.api.get(&path).await);
            for item in page["items"].as_array().unwrap() {
                pairs[item["key"].as_str().unwrap()] = item["value"].clone();
            }

            let Some(cursor) = page["next"].as_str() else {
                return pairs;
            };
            path = format!("/v1/kv?prefix={prefix}&cursor={cursor}");
        }
    }

    /// No increment is lost or counted twice, and the cache ends with the last sum.
    async fn count(&self) {
        let mut cache = self.command("cache.py", &["stats/"]);
        let mut cache = Running(cache.stdout(Stdio::piped()).spawn().unwrap());
        let states = BufReader::new(cache.0.stdout.take().unwrap()).lines();

        let increment = async |_| {
            let sum = self.run("counter.py", &["stats/visits"]).await;
            self.increments.set(self.increments.get() + 1);
            sum.trim().parse::<usize>().unwrap()
        };
        let mut sums = join_all((0..2).map(|_| self.repeat(increment)))
            .await
            .concat();

        sums.sort_unstable();
        assert_eq!(sums, Vec::from_iter(1..=sums.len()));

        let expected = json!({ "stats/visits": sums.len().to_string() });
        assert_eq!(self.pairs("stats/").await, expected);

        let mut states = states.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
        let has_caught_up = spawn_blocking(move || states.any(|state| state == expected));
        let has_caught_up = timeout(time_limit(TIMEOUT), has_caught_up).await.unwrap();

        assert!(has_caught_up.unwrap(), "the cache has ended");
        println!("{} increments", sums.len());
    }

    /// Each job has one result.
    async fn process_jobs(&self) {
        let push = async |number: usize| {
            self.run("work_queue.py", &["push", &number.to_string()])
                .await
        };
        let work = async |_| self.run("work_queue.py", &["work"]).await;

        let workers = join_all((0..2).map(|_| self.repeat(work)));
        let (pushes, _) = join(self.repeat(push), workers).await;
        work(0).await;

        let results = (0..pushes.len()).map(|number| (format!("results/{number}"), "1"));
        assert_eq!(self.pairs("results/").await, Value::from_iter(results));
        println!("{} jobs", pushes.len());
    }

    /// No write with an outdated token succeeds, and so no update under the lock is lost.
    /// Returns the number of refused writes.
    async fn update_under_lock(&self) -> usize {
        let quick = async |_| self.run("lock.py", &["balance", "0"]).await;
        let slow = async |_| self.run("lock.py", &["balance", TOO_LONG_WORK]).await;

        let (quick_outputs, slow_outputs) = join(self.repeat(quick), self.repeat(slow)).await;

        let mut writes = 0;
        let mut refusals = 0;
        for output in quick_outputs.iter().chain(&slow_outputs) {
            let ["wrote", token, ts] = Vec::from_iter(output.split_whitespace())[..] else {
                refusals += 1;
                continue;
            };

            let lock = self.api.get(&format!("/v1/kv/locks/balance?at={ts}")).await;
            assert_eq!(lock.header("etag"), format!("\"{token}\""));
            writes += 1;
        }

        let stored = self.pairs("balance").await;
        assert_eq!(
            stored["balance"].as_str().unwrap_or("0"),
            writes.to_string()
        );

        println!("{writes} fenced writes, {refusals} refused");
        refusals
    }

    /// No two candidates lead at once.
    async fn elect(&self) {
        let campaign = async |_| {
            let output = self.run("election.py", &["candidate", "0.5"]).await;

            let words = output.split_whitespace();
            Vec::from_iter(words.filter_map(|word| word.parse::<u64>().ok()))
        };
        let mut terms = join_all((0..2).map(|_| self.repeat(campaign)))
            .await
            .concat();

        terms.sort_unstable();
        assert!(terms.concat().is_sorted(), "{terms:?}");
        println!("{} terms", terms.len());
    }

    /// Returns the number of writes that were refused for their token.
    async fn run_all(&self) -> usize {
        let ((), (), refusals, ()) = tokio::join!(
            self.count(),
            self.process_jobs(),
            self.update_under_lock(),
            self.elect()
        );
        refusals
    }

    /// This client sends no idempotency key. A put that nginx repeats must not meet its own write.
    async fn create_keys(&self) {
        let create = async |number| {
            let path = format!("/v1/kv/created/{number}");
            let response = request(self.api.0, "PUT", &path, &[("If-None-Match", "*")], b"");

            response.await.unwrap().status
        };

        let statuses = self.repeat(create).await;
        assert!(statuses.contains(&200) && !statuses.contains(&412));
        println!("{} conditional puts", statuses.len());
    }
}

/// Starts nginx with the recipe's configuration, and other ports.
async fn start_nginx(servers: &[TikvServer], home: &TempDir) -> (Running, SocketAddr) {
    let address = free_address();

    let mut config = std::fs::read_to_string(recipe_path("nginx.conf")).unwrap();
    config = config.replace("listen 127.0.0.1:8080", &format!("listen {address}"));

    // The extra space keeps an address that is replaced already from matching again.
    for (server, port) in servers.iter().zip(20280..) {
        let upstream = format!("server  {}", server.api_address());
        config = config.replace(&format!("server 127.0.0.1:{port}"), &upstream);
    }
    std::fs::write(home.path().join("nginx.conf"), config).unwrap();

    let mut command = Command::new("nginx");
    command.arg("-p").arg(home.path());
    command.args(["-c", "nginx.conf", "-g", "daemon off; master_process off;"]);
    let mut nginx = Running(command.spawn().unwrap());

    let mut wait = Wait::up_to(TIMEOUT);
    while test_cluster::get(address, "/v1/health").await.is_err() {
        assert_eq!(nginx.0.try_wait().unwrap(), None);
        wait.pause("nginx does not listen").await;
    }
    (nginx, address)
}

#[tokio::test]
async fn recipes_run_on_one_server() {
    if !has_programs(&["python3"]) {
        return;
    }
    let (mut server, api) = start("").await;

    let users = Users::new(api.0);
    users.is_stopping.set(true);
    users.run_all().await;

    server.stop().await.unwrap();
}

#[tokio::test]
async fn recipes_behind_nginx_outlast_kills() {
    if !has_programs(&["python3", "nginx"]) {
        return;
    }
    let mut cluster = Cluster::start_with_api().await.unwrap();

    let home = tempfile::tempdir().unwrap();
    let (_nginx, address) = start_nginx(&cluster.servers, &home).await;
    let users = Users::new(address);

    let kill_in_turn = async {
        for number in 0..KILLS {
            let server = &mut cluster.servers[number % 3];

            server.kill().unwrap();
            users.until_progress().await;

            server.restart().await.unwrap();
            users.until_progress().await;
        }
        users.is_stopping.set(true);
    };
    let (refusals, (), ()) = tokio::join!(users.run_all(), users.create_keys(), kill_in_turn);

    assert!(refusals > 0, "no lock has expired under its holder");
}
