//! `tikv-ctl` against a real server: the commands an operator runs, and their output.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use kvproto::kvrpcpb::Op;
use serde_json::{Value, json};
use test_cluster::{TikvServer, binaries, poll_until};
use test_tools::requests;
use test_tools::tier::time_limit;

use crate::clients;
use crate::wire::Wire;

/// The tool with the address of its cluster.
pub(crate) struct Ctl {
    pub(crate) pd: String,
}

impl Ctl {
    fn of(server: &TikvServer) -> Ctl {
        Ctl {
            pd: server.pd_endpoints().join(","),
        }
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binaries::tikv_ctl().unwrap());
        command.args(["--pd", &self.pd]).args(arguments);
        command.stdin(Stdio::null());
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn says(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}");
        String::from_utf8(output.stdout)
            .unwrap()
            .trim_end()
            .to_owned()
    }

    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        let text = self.says(&[&["--json"], arguments].concat());
        serde_json::from_str(&text).unwrap()
    }

    /// Runs a command that must fail, and returns its error.
    fn complains(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(!output.status.success(), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Runs the shell on a script.
    fn shell(&self, script: &str) -> Output {
        let mut child = self
            .command(&["shell"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = child.stdin.take().unwrap();
        input.write_all(script.as_bytes()).unwrap();
        drop(input);
        child.wait_with_output().unwrap()
    }
}

#[tokio::test]
async fn raw_keys() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl::of(&server);
    assert_eq!(ctl.says(&["raw", "get", "k"]), "(not found)");
    assert_eq!(ctl.says(&["raw", "put", "k", "a\\x00b"]), "written");
    assert_eq!(ctl.says(&["raw", "get", "k"]), "a\\000b");
    for key in ["a", "b", "c", "d"] {
        ctl.says(&["raw", "put", key, key]);
    }
    // Fewer keys than the limit, with and without bounds, in both directions.
    assert_eq!(
        ctl.json(&["raw", "scan", "b", "d"]),
        json!([{ "key": "b", "value": "b" }, { "key": "c", "value": "c" }])
    );
    let down = ctl.says(&["raw", "scan", "b", "--reverse", "--keys-only"]);
    assert_eq!(down, "k\nd\nc\nb\n(4 found)");
    assert_eq!(
        ctl.says(&["raw", "scan", "--limit", "1"]),
        "a\ta\n(1 found)"
    );
    assert_eq!(ctl.says(&["raw", "scan", "x", "b"]), "(0 found)");

    let swap = ["raw", "compare-and-swap", "a", "2", "--previous"];
    assert_eq!(ctl.says(&[&swap[..], &["a"]].concat()), "written");
    let error = ctl.complains(&[&swap[..], &["a"]].concat());
    assert!(error.contains("not written: the value is 2"), "{error}");
    ctl.says(&["raw", "delete", "a"]);
    ctl.says(&["raw", "delete-range", "b", "d"]);

    for [start, end] in [["e", ""], ["", "e"], ["", ""]] {
        let error = ctl.complains(&["raw", "delete-range", start, end]);
        assert!(error.contains("pass --unbounded"), "{error}");
    }

    let left = ctl.says(&["raw", "scan", "--keys-only"]);
    assert_eq!(left, "d\nk\n(2 found)");
    assert_eq!(ctl.says(&["--hex", "raw", "get", "64"]), "d");

    ctl.says(&["raw", "delete-range", "e", "", "--unbounded"]);
    assert_eq!(ctl.says(&["raw", "scan", "--keys-only"]), "d\n(1 found)");

    server.stop().await.unwrap();
}

#[tokio::test]
async fn transactions_and_the_shell() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl::of(&server);
    assert!(
        ctl.says(&["txn", "put", "a", "1"])
            .starts_with("committed at")
    );
    assert_eq!(
        ctl.json(&["txn", "get", "a"]),
        json!({ "found": true, "value": "1" })
    );
    let error = ctl.complains(&["txn", "insert", "a", "2"]);
    assert!(error.contains("the key \"a\" already exists"), "{error}");

    let output = ctl.shell(
        "# moves what is in a to b\nbegin\nget a\nput b '\\x31'\ndelete a\nget a\ncommit\nscan\n",
    );
    let said = String::from_utf8(output.stdout).unwrap();
    let said: Vec<_> = said.lines().collect();
    assert!(output.status.success(), "{said:?}");
    assert!(said[0].starts_with("begun at") && said[5].starts_with("committed at"));
    let rest = [&said[1..5], &said[6..]].concat();
    assert_eq!(
        rest,
        ["1", "put", "deleted", "(not found)", "b\t1", "(1 found)"]
    );

    // A script stops at its first mistake, and what was open is rolled back.
    let output = ctl.shell("begin\nput c 1\nfly\ncommit\n");
    assert!(!output.status.success());
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("line 3"), "{error}");
    assert_eq!(ctl.says(&["txn", "get", "c"]), "(not found)");
    let output = ctl.shell("commit\n");
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("no transaction is open"), "{error}");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn versions_stores_regions_and_settings() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl::of(&server);
    ctl.says(&["txn", "put", "a", "1"]);
    ctl.says(&["txn", "delete", "a"]);
    let versions = ctl.json(&["mvcc", "a"]);
    assert_eq!(versions["lock"], Value::Null);
    assert_eq!(versions["writes"][0]["kind"], "delete");
    assert_eq!(versions["writes"][1]["value"], "1");
    assert!(ctl.says(&["mvcc", "nowhere"]).contains("nothing is stored"));

    let stores = ctl.json(&["store"]);
    assert_eq!(stores[0]["address"], server.client_address().to_string());
    assert_eq!(stores[0]["state"], "Up");
    let error = ctl.complains(&["store", "12345"]);
    assert!(error.contains("store 12345"), "{error}");
    let region = ctl.json(&["region", "a"]);
    assert_eq!(region["leader-store"], stores[0]["id"]);
    assert_eq!(region["start-hex"], "");

    let shown = ctl.says(&["config", "show", "server.addr"]);
    assert_eq!(
        shown,
        format!("server.addr = \"{}\"", server.client_address())
    );
    let metrics = ctl.json(&["metrics", "tikv_grpc_msg_duration_seconds_count"]);
    assert!(!metrics.as_object().unwrap().is_empty());
    server.stop().await.unwrap();
}

#[tokio::test]
async fn gc_names_the_coordinator() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl::of(&server);
    let text = ctl.says(&["gc"]);
    assert!(
        text.starts_with("collector      placement driver"),
        "{text}"
    );
    assert_eq!(ctl.json(&["gc"])["collector"]["who"], "placement driver");
    server.stop().await.unwrap();
}

#[test]
fn commands_without_a_cluster() {
    let ctl = Ctl {
        // The discard port has no listener.
        pd: "127.0.0.1:9".to_owned(),
    };
    let row = "74800000000000002d5f728000000000000001";
    let text = ctl.says(&["--hex", "key", row]);
    assert!(text.contains("tidb     table 45, row 1"), "{text}");
    let script = ctl.says(&["completions", "bash"]);
    assert!(script.contains("compare-and-swap"), "{script}");
    let error = ctl.complains(&["--timeout", "1s", "store"]);
    assert!(error.contains("check --pd"), "{error}");
    let error = ctl.complains(&["key", "a\\q"]);
    assert!(error.contains("\\q is not a valid escape"), "{error}");
}

/// Simulates a client that locks two keys and crashes.
#[tokio::test]
async fn locks_and_what_blocks_a_key() {
    let mut server = TikvServer::builder().one_region().start().await.unwrap();
    let ctl = Ctl::of(&server);
    let client = clients::transactional(&server).await;
    let wire = Wire::connect(&server).await;
    ctl.says(&["txn", "put", "b", "old"]);
    assert_eq!(ctl.says(&["locks"]), "(0 found)");
    let free = ctl.json(&["explain-key", "b"]);
    assert_eq!(free["lock"], Value::Null);
    assert_eq!(free["reader"]["value"], "old");
    assert_eq!(free["next"], "nothing: no lock is on this key");

    const TTL_MS: u64 = 600_000;
    let start_ts = clients::timestamp(&client).await;
    wire.prewrite(b"a", &[b"a", b"b"], start_ts, TTL_MS).await;
    let locks = ctl.json(&["locks"]);
    assert_eq!(locks.as_array().unwrap().len(), 2);
    assert_eq!(locks[1]["key"], "b");
    assert_eq!(locks[1]["primary"], "a");
    assert_eq!(locks[1]["start-ts"], start_ts);
    assert_eq!(locks[1]["expired"], false);
    assert_eq!(locks[0]["is-primary"], true);
    let count = |arguments: &[&str]| {
        let found = ctl.json(&[&["locks"], arguments].concat());
        found.as_array().unwrap().len()
    };
    assert_eq!(count(&["b"]), 1);
    assert_eq!(count(&["", "b"]), 1);
    assert_eq!(count(&["--limit", "1"]), 1);
    assert_eq!(count(&["--older-than", "1h"]), 0);
    assert_eq!(count(&["--txn", &start_ts.to_string()]), 2);
    assert_eq!(count(&["--txn", &(start_ts + 1).to_string()]), 0);
    let versions = ctl.json(&["mvcc", "b"]);
    assert_eq!(versions["lock"]["ttl-ms"], TTL_MS);

    let alive = ctl.json(&["explain-key", "b"]);
    assert_eq!(alive["transaction"]["state"], "alive");
    assert_eq!(
        alive["reader"],
        json!({ "sees": "lock", "value": "of a dead client", "below": "old" })
    );
    assert_eq!(alive["waiters"], json!([]));
    let text = ctl.says(&["explain-key", "b"]);
    assert!(text.contains("next    wait, or stop the client"), "{text}");

    // The client crashes after it commits the primary, so nothing is lost.
    let commit_ts = clients::timestamp(&client).await;
    wire.call(requests::commit(["a"], start_ts, commit_ts))
        .await;
    let committed = ctl.json(&["explain-key", "b"]);
    assert_eq!(
        committed["transaction"],
        json!({ "state": "committed", "commit-ts": commit_ts })
    );
    // Inspecting the lock has not resolved it; the advised command does.
    assert_eq!(count(&[]), 1);
    let next = committed["next"].as_str().unwrap();
    assert!(
        next.contains(&format!("tikv-ctl --pd {} txn get b", ctl.pd)),
        "{next}"
    );
    ctl.says(&["txn", "get", "b"]);
    assert_eq!(count(&[]), 0);
    server.stop().await.unwrap();
}

/// The status comes from other keys than the locked one: the primaries of a shared lock's holders,
/// and the secondaries of an async commit whose client crashed.
#[tokio::test]
async fn explain_key_checks_shared_locks_and_async_commit_secondaries() {
    let mut server = TikvServer::builder().one_region().start().await.unwrap();
    let ctl = Ctl::of(&server);
    let client = clients::transactional(&server).await;
    let wire = Wire::connect(&server).await;
    for primary in ["p", "q"] {
        let start_ts = clients::timestamp(&client).await;
        let mut lock = requests::pessimistic_lock(["shared"], start_ts, start_ts);
        lock.mutations[0].set_op(Op::SharedPessimisticLock);
        lock.set_primary_lock(primary.into());
        lock.set_lock_ttl(600_000);
        let response = wire.call(lock).await;
        assert!(response.get_errors().is_empty(), "{response:?}");
    }
    let shared = ctl.json(&["explain-key", "shared"]);
    let sharers = shared["sharers"].as_array().unwrap();
    assert_eq!(sharers.len(), 2);
    assert_eq!(sharers[0]["state"], "unknown");
    assert_eq!(shared["reader"]["sees"], "nothing");
    // Its limit counts locks of keys.
    assert_eq!(
        ctl.json(&["locks", "--limit", "1"])[0]["shared"][1]["primary"],
        "q"
    );

    for (primary, secondary, state) in [("a", "b", "all-locked"), ("c", "d", "incomplete")] {
        let start_ts = clients::timestamp(&client).await;
        let mut prewrite = requests::prewrite([requests::put(primary, "v")], start_ts);
        if state == "all-locked" {
            prewrite.mutations.push(requests::put(secondary, "v"));
        }
        prewrite.set_lock_ttl(1);
        prewrite.set_use_async_commit(true);
        prewrite.mut_secondaries().push(secondary.into());
        let response = wire.call(prewrite).await;
        assert!(response.get_min_commit_ts() > start_ts, "{response:?}");

        let explain = async || ctl.json(&["explain-key", primary]);
        let has_expired = |reported: &Value| reported["transaction"]["state"] != "alive";
        let reported = poll_until(Duration::from_secs(20), explain, has_expired).await;
        assert_eq!(reported["transaction"]["state"], state, "{reported}");
    }
    server.stop().await.unwrap();
}

/// In a keyspace, every command takes and prints keys without the keyspace prefix.
#[tokio::test]
async fn keys_of_a_keyspace() {
    let format = "[storage]\napi-version = 2\nenable-ttl = true";
    let server = TikvServer::builder().config(format).start();
    let mut server = server.await.unwrap();
    let ctl = Ctl::of(&server);
    let client = clients::transactional_in_keyspace(&server).await;
    let mut holder = client.begin_pessimistic().await.unwrap();
    holder.lock_keys(["k".to_owned()]).await.unwrap();
    let json = |arguments: &[&str]| ctl.json(&[&["--keyspace", "DEFAULT"], arguments].concat());
    let locks = json(&["locks"]);
    assert_eq!(
        (&locks[0]["key"], &locks[0]["primary"]),
        (&json!("k"), &json!("k"))
    );
    assert_eq!(json(&["mvcc", "k"])["lock"]["kind"], "pessimistic");
    assert_eq!(json(&["explain-key", "k"])["transaction"]["state"], "alive");
    assert_eq!(ctl.json(&["locks"])[0]["key"], "x\\000\\000\\000k");
    holder.rollback().await.unwrap();
    server.stop().await.unwrap();
}

/// Lock waiters are listed. The waiting task needs its own thread, because the tool blocks the
/// test's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_key_lists_lock_waiters() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl::of(&server);
    let client = clients::transactional(&server).await;
    let mut holder = client.begin_pessimistic().await.unwrap();
    holder.lock_keys(["k".to_owned()]).await.unwrap();
    let mut waiter = client.begin_pessimistic().await.unwrap();
    let waits_as = tikv_client::TimestampExt::version(&waiter.start_timestamp());
    let waiting = tokio::spawn(async move {
        drop(waiter.lock_keys(["k".to_owned()]).await);
        waiter.rollback().await
    });
    let deadline = tokio::time::Instant::now() + time_limit(Duration::from_secs(20));
    let reported = loop {
        let reported = ctl.json(&["explain-key", "k"]);
        if reported["waiters"][0]["start-ts"] == waits_as {
            break reported;
        }
        assert!(tokio::time::Instant::now() < deadline, "{reported}");
    };
    assert_eq!(reported["lock"]["kind"], "pessimistic");
    assert_eq!(reported["reader"]["sees"], "nothing");
    holder.rollback().await.unwrap();
    // The woken request gets a retry error, which this client passes to its caller.
    waiting.await.unwrap().unwrap();
    server.stop().await.unwrap();
}

#[tokio::test]
async fn compact_and_destroy_range() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl::of(&server);
    for key in ["a", "b", "c"] {
        ctl.says(&["raw", "put", key, "v"]);
        ctl.says(&["txn", "put", key, "v"]);
    }
    assert_eq!(ctl.says(&["compact"]), "compacted");
    assert_eq!(ctl.says(&["compact", "a", "b", "--raw"]), "compacted");
    assert_eq!(ctl.says(&["compact", "b", "--cf", "write"]), "compacted");
    let complaint = ctl.complains(&["compact", "--cf", "wrte"]);
    assert!(complaint.contains("wrte"), "{complaint}");

    // The prompt is not confirmed.
    let complaint = ctl.complains(&["unsafe-destroy-range", "a", "c"]);
    assert!(complaint.contains("nothing was destroyed"), "{complaint}");
    assert_eq!(ctl.says(&["txn", "get", "a"]), "v");
    let destroy = ["unsafe-destroy-range", "a", "c", "--yes"];
    assert_eq!(ctl.says(&destroy), "destroyed");
    for (key, left) in [("a", "(not found)"), ("b", "(not found)"), ("c", "v")] {
        assert_eq!(ctl.says(&["txn", "get", key]), left, "{key}");
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn destroy_range_counts_and_destroys_exactly_the_keys_within_its_bounds() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl::of(&server);
    let keys = [
        ("logs/2017/01", "v"),
        ("logs/2018", "(not found)"),
        ("logs/2019/12", "(not found)"),
        ("logs/2020", "v"),
        ("logs/2026/01", "v"),
    ];
    for (key, _) in keys {
        ctl.says(&["raw", "put", key, "v"]);
        ctl.says(&["txn", "put", key, "old"]);
        ctl.says(&["txn", "put", key, "v"]);
    }

    let prompt = ctl.complains(&["unsafe-destroy-range", "logs/2018", "logs/2020"]);
    let destroy = ["unsafe-destroy-range", "logs/2018", "logs/2020", "--yes"];
    assert_eq!(ctl.says(&destroy), "destroyed");

    for (key, left) in keys {
        assert_eq!(ctl.says(&["raw", "get", key]), left, "{key}");
        assert_eq!(ctl.says(&["txn", "get", key]), left, "{key}");
    }
    assert!(
        prompt.contains("from logs/2018 up to logs/2020"),
        "{prompt}"
    );
    assert!(
        prompt.contains("2 transactional keys, 0 locks, 2 raw keys"),
        "{prompt}"
    );
    assert_eq!(ctl.says(&destroy), "the range had no keys");

    // Its ninth byte makes this key sort like an encoded one.
    let binary_key = r"logs/202\370";
    ctl.says(&["raw", "put", binary_key, "v"]);
    let complaint = ctl.complains(&destroy);
    assert!(complaint.contains(binary_key), "{complaint}");
    assert_eq!(ctl.says(&["raw", "get", binary_key]), "v");

    // This one even has the form of a transaction's long value, which does not count.
    let destroy_users = ["unsafe-destroy-range", "user00010", "user00012", "--yes"];
    ctl.says(&["txn", "put", "user00010", &"long".repeat(100)]);
    assert_eq!(ctl.says(&destroy_users), "destroyed");

    let composite_key = r"user0001\3771\000\000\000\000\000\000\000\370AAAAAAAA";
    ctl.says(&["raw", "put", composite_key, "v"]);
    let complaint = ctl.complains(&destroy_users);
    assert!(complaint.contains("AAAAAAAA"), "{complaint}");

    // Nor does a transaction on the key that it seems to encode own it.
    ctl.says(&["txn", "put", "user00011", &"long".repeat(100)]);
    let complaint = ctl.complains(&destroy_users);
    assert!(complaint.contains("AAAAAAAA"), "{complaint}");
    assert_eq!(ctl.says(&["raw", "get", composite_key]), "v");

    server.stop().await.unwrap();
}
