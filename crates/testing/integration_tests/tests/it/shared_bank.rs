//! One bank with a teller of the `client` crate and one of the Go client. Each is killed in the
//! middle of its commits, and the other resolves the locks that it leaves.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use client::{Client, Scan};
use futures::TryStreamExt as _;
use integration_tests::go;
use kvproto::kvrpcpb::APIVersion;
use tempfile::TempDir;
use test_cluster::{Cluster, Process, Wait, binaries};
use test_tools::requests;

use crate::pd_ctl::Admin;
use crate::router::Router;
use crate::rust_client::split_at;

const ACCOUNTS: i64 = 8;
const OPENING_BALANCE: i64 = 1000;

const ROUND_TIMEOUT: Duration = Duration::from_secs(120);
/// Most kills hit a commit, so the test fails if it needs this many rounds for each.
const ROUNDS_PER_KILL_MAX: usize = 20;

/// The test goes on until each teller has left locks behind this often.
fn kills_in_mid_commit() -> usize {
    std::env::var("BANK_KILLS").map_or(1, |kills| kills.parse().unwrap())
}

struct Teller {
    name: &'static str,
    program: std::path::PathBuf,
    kills_in_mid_commit: usize,
}

impl Teller {
    /// Starts the program, and waits until it has committed some transfers.
    async fn start(&self, endpoints: &str, log: &Path) -> Process {
        let mut command = Command::new(&self.program);
        command.env("PD_ADDR", endpoints);
        let mut process = Process::spawn_command(self.name, command, log).unwrap();

        let mut wait = Wait::up_to(ROUND_TIMEOUT);
        while process.log().matches("committed\n").count() < 5 {
            wait.pause(process.log_tail()).await;
            assert_eq!(
                process.exit_status().unwrap(),
                None,
                "{}",
                process.log_tail()
            );
        }
        process
    }
}

async fn total(client: &Client) -> i64 {
    let snapshot = client.snapshot().await.unwrap();
    let balance = |(_, value): client::Pair| String::from_utf8(value).unwrap().parse::<i64>();

    let balances = snapshot.scan(Scan::prefix("account/")).map_ok(balance);
    let balances: Vec<_> = balances.try_collect().await.unwrap();
    balances.into_iter().map(Result::unwrap).sum()
}

/// Looks without resolving anything.
async fn has_locks(router: &mut Router) -> bool {
    for account in 0..ACCOUNTS {
        let key = format!("account/{account}").into_bytes();

        let mut request = requests::scan_lock(u64::MAX);
        request.set_start_key(key.clone());
        request.set_limit(1);

        if !router.call(&key, request).await.get_locks().is_empty() {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn total_survives_killed_tellers_and_new_pd_leaders() {
    if go::skips("the bank that two clients share").await {
        return;
    }

    let home = TempDir::with_prefix("tikv-bank-").unwrap();
    let go_program = home.path().join("bank");
    let go_path = go_program.to_str().unwrap();
    go::run(&["go", "build", "-o", go_path, "./bank"], &[])
        .await
        .unwrap();

    let mut tellers = [
        ("the Rust teller", binaries::example("bank_teller").unwrap()),
        ("the Go teller", go_program.clone()),
    ]
    .map(|(name, program)| Teller {
        name,
        program,
        kills_in_mid_commit: 0,
    });

    let cluster = Cluster::start().await.unwrap();
    let first_pd = cluster.pd_endpoints().remove(0);
    let endpoints = cluster.pd_endpoints().join(",");
    split_at(&first_pd, &["account/2", "account/4", "account/6"]).await;

    let auditor = Client::connect(&endpoints).await.unwrap();
    let open = auditor.transact(async |txn| {
        for account in 0..ACCOUNTS {
            let key = format!("account/{account}");
            txn.put(key, OPENING_BALANCE.to_string()).await?;
        }
        Ok(())
    });
    open.await.unwrap();

    let mut router = Router::new(&first_pd, APIVersion::V1);

    for round in 0.. {
        let rounds_max = ROUNDS_PER_KILL_MAX * kills_in_mid_commit();
        assert!(round < rounds_max, "too few kills have hit a commit");

        let victim = round % tellers.len();
        let log = |name: &str| home.path().join(format!("{round}-{name}.log"));

        // The victim meets the locks of the previous round, which are mostly the other client's.
        let mut victim_process = tellers[victim].start(&endpoints, &log("victim")).await;
        let mut other_process = tellers[1 - victim].start(&endpoints, &log("other")).await;
        assert_eq!(total(&auditor).await, ACCOUNTS * OPENING_BALANCE);

        let admin = Admin::http_only(cluster.pd());
        admin.http("POST v1/leader/resign").await.unwrap();
        assert_eq!(total(&auditor).await, ACCOUNTS * OPENING_BALANCE);

        // Once the victim commits alone, the locks that remain are almost certainly its own.
        other_process.kill().unwrap();
        let commits = |process: &Process| process.log().matches("committed\n").count();
        let commits_before = commits(&victim_process);

        let mut wait = Wait::up_to(ROUND_TIMEOUT);
        while commits(&victim_process) < commits_before + 20 {
            wait.pause(victim_process.log_tail()).await;
        }
        victim_process.kill().unwrap();

        tellers[victim].kills_in_mid_commit += usize::from(has_locks(&mut router).await);
        let is_done = |teller: &Teller| teller.kills_in_mid_commit >= kills_in_mid_commit();
        if tellers.iter().all(is_done) {
            break;
        }
    }

    let printed = go::run(&[go_path, "total"], &[("PD_ADDR", &endpoints)])
        .await
        .unwrap();
    let expected = format!("the total is {}.", ACCOUNTS * OPENING_BALANCE);
    assert!(printed.contains(&expected), "{printed}");
    assert_eq!(total(&auditor).await, ACCOUNTS * OPENING_BALANCE);
}
