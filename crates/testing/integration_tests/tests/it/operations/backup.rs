//! `tikv-ctl backup` and `restore` between clusters, and the drill of `docs/operate/backup.md`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use external_storage::{Environment, Opener, Retry};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;
use tempfile::TempDir;
use test_case::test_case;
use test_cluster::{Process, free_address};
use tikv_client::{RawClient, TransactionClient};

use super::backup_keyspaces::create_keyspace;
use super::site::{Site, ctl_command};
use crate::bulk::store::files_with_extension;
use crate::change_feed::API_V2;
use crate::clients;

const PAGE: &str = include_str!("../../../../../../docs/operate/backup.md");
const SMALL_FILES: &str = "[backup]\nsst-max-size = \"16KiB\"\n";
pub(super) const V1_TTL: &str = "[storage]\nenable-ttl = true\n";

pub(super) type Pairs = BTreeMap<String, String>;

/// Starts an empty cluster.
pub(super) fn cluster(servers: usize, config: &str) -> Site {
    let mut site = Site::new(0, servers);
    for machine in &mut site.machines {
        machine.config = format!("{config}{SMALL_FILES}");
    }

    site.start_empty(servers);
    if servers >= 3 {
        site.until_healthy();
    }
    site
}

/// Returns pairs that do not compress. Every third value is too long for a write record.
pub(super) fn pairs(count: usize, seed: u64) -> Pairs {
    let mut rng = StdRng::seed_from_u64(seed);
    let pair = |number: usize| {
        let letters = 0..if number.is_multiple_of(3) { 400 } else { 20 };
        let value = letters.map(|_| char::from(b'a' + rng.next_u32() as u8 % 26));
        (format!("key{number:04}"), value.collect())
    };
    (0..count).map(pair).collect()
}

fn client(site: &Site) -> TransactionClient {
    let pds = site.machines.iter().map(|it| it.pd.clone()).collect();
    let connecting = TransactionClient::new_with_config(pds, clients::config());
    site.runtime.block_on(connecting).unwrap()
}

pub(super) fn write(site: &Site, pairs: &Pairs) {
    let pairs: Vec<_> = pairs.iter().map(|(k, v)| (&**k, &**v)).collect();
    site.runtime.block_on(clients::write(&client(site), &pairs));
}

/// Returns all transactional pairs that start with a lowercase letter up to `q`.
pub(super) fn read(site: &Site) -> Pairs {
    let found = site.until_some("a scan succeeds", || {
        let client = client(site);
        site.runtime.block_on(async {
            let mut transaction = clients::begin(&client).await;
            let pairs = transaction.scan("a".to_owned().."r".to_owned(), 100_000);
            Some(clients::texts(pairs.await.ok()?.collect()))
        })
    });

    Pairs::from_iter(found)
}

pub(super) fn raw_client(site: &Site, config: &str) -> RawClient {
    let options = match config {
        API_V2 => clients::config().with_default_keyspace(),
        _ => clients::config(),
    };
    let connecting = RawClient::new_with_config(vec![site.machines[0].pd.clone()], options);
    site.runtime.block_on(connecting).unwrap()
}

pub(super) fn write_raw(site: &Site, config: &str, pairs: &Pairs) {
    let client = raw_client(site, config);
    let written = site.runtime.block_on(client.batch_put(pairs.clone()));
    written.unwrap();
}

/// Returns what a command needs to name the default keyspace, if the cluster has keyspaces.
pub(super) fn keyspace_flag(config: &str) -> &'static str {
    match config {
        API_V2 => "--keyspace DEFAULT ",
        _ => "",
    }
}

pub(super) fn read_raw(site: &Site, config: &str) -> Pairs {
    let client = raw_client(site, config);
    let scan = client.scan("a".to_owned().."r".to_owned(), 10_000);
    Pairs::from_iter(clients::texts(site.runtime.block_on(scan).unwrap()))
}

/// Returns the id of the region of a transactional key, if PD tells it.
fn region_of(site: &Site, key: &str) -> Option<u64> {
    site.json(&format!("--timeout 2s regions --key {key}"))[0]["id"].as_u64()
}

/// Asks for a split at a transactional key. Returns whether it was done in time.
fn try_split(site: &Site, key: &str) -> bool {
    let split = |id| site.ctl(&format!("--timeout 2s split-region {id} {key} --wait 2s"));
    region_of(site, key).is_some_and(|id| split(id).0 == 0)
}

pub(super) fn split(site: &Site, key: &str) {
    let region = region_of(site, key).unwrap();
    site.run(&format!("split-region {region} {key} --wait 60s"));
}

/// Moves the leader of the first key of [`pairs`] to a server.
pub(super) fn make_leader(site: &Site, number: usize) {
    move_leader(site, "key0000", number);
}

/// Moves the leader of a transactional key to a server.
pub(super) fn move_leader(site: &Site, key: &str, number: usize) {
    let region_id = region_of(site, key).unwrap();
    let transfer = format!("transfer-leader {region_id} {}", site.store_id(number));

    site.until("the store leads", || site.ctl(&transfer).0 == 0);
}

pub(super) fn directory() -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    let name = dir.path().display().to_string();
    (dir, name)
}

pub(super) fn ssts(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    files_with_extension(dir.as_ref(), "sst")
}

#[test]
fn the_documented_drill_restores_a_full_and_an_incremental_backup() {
    let (source, target, (_dir, dir)) = (cluster(1, ""), cluster(3, ""), directory());
    let follow = |site: &Site, block: usize| {
        let lines = PAGE.split("```sh\n").nth(block).unwrap().lines();
        let commands = lines.map_while(|it| it.strip_prefix("tikv-ctl "));
        let outputs = commands.map(|it| site.run(&it.replace("/backups", &dir)));
        outputs.collect::<String>()
    };
    let mut expected = pairs(600, 1);
    write(&source, &expected);
    split(&source, "key0300");
    assert!(follow(&source, 1).contains("600 pairs"));

    let now = (source.timestamp() >> 18) / 1000;
    source.until("the time of the backup is a metric", || {
        source.ctl("status");
        let series = r#"pd_backup_last_success_timestamp_seconds{type="txn"}"#;
        let seconds = source.metric(0, series);
        seconds.is_some_and(|seconds| (now - 60..=now).contains(&seconds))
    });

    let changes = pairs(50, 2);
    write(&source, &changes);
    expected.extend(changes);
    for key in ["key0003", "key0400"] {
        source.run(&format!("txn delete {key}"));
        expected.remove(key);
    }
    assert!(follow(&source, 2).contains("changes from"));
    source.run("txn put later 1");

    let output = follow(&target, 3);
    assert_eq!(output.matches("restored").count(), 2);
    assert!(output.contains("the checksum matches"), "{output}");
    assert_eq!(read(&target), expected);
    assert!(follow(&target, 4).contains("imported 598 pairs"));
    target.run("txn put key0001 new");
    expected.insert("key0001".to_owned(), "new".to_owned());
    assert_eq!(read(&target), expected);

    let incremental = format!("restore {dir}/tuesday");
    target.fails(&incremental, "list its full backup first");
    let again = format!("backup {dir}/monday");
    source.fails(&again, "holds a backup already");
}

/// Moves money between two of the accounts. Returns `None` if the transaction has failed.
async fn transfer(client: &TransactionClient, accounts: [String; 2]) -> Option<()> {
    let mut transaction = client
        .begin_with_options(clients::optimistic())
        .await
        .ok()?;
    for (account, amount) in accounts.into_iter().zip([-7, 7]) {
        let old = String::from_utf8(transaction.get(account.clone()).await.ok()??).unwrap();
        let new = old.trim().parse::<i64>().unwrap() + amount;
        transaction.put(account, format!("{new:300}")).await.ok()?;
    }
    transaction.commit().await.ok().map(drop)
}

pub(super) fn spawn_ctl(site: &Site, words: &str, dir: &str) -> Process {
    let command = ctl_command(&site.pd_list(0..site.machines.len()), words);
    Process::spawn_command("tikv-ctl", command, &Path::new(dir).join("ctl.log")).unwrap()
}

#[test]
fn a_backup_under_transfers_splits_merges_and_a_kill_has_the_right_total() {
    const ACCOUNTS: usize = 1500;
    let merging = "[schedule]\nsplit-merge-interval = \"1s\"\n";
    let (mut source, (_dir, dir)) = (cluster(3, merging), directory());
    let account = |number: usize| format!("key{:04}", number % ACCOUNTS);
    let balances = (0..ACCOUNTS).map(|it| (account(it), format!("{:300}", 100)));
    write(&source, &balances.collect());
    let (is_over, transfers, pds) = (
        AtomicBool::new(false),
        AtomicUsize::new(0),
        source.pd_list(0..2),
    );
    let bank = async {
        let pds = pds.split(',').collect();
        let client = TransactionClient::new_with_config(pds, clients::config());
        let client = client.await.unwrap();
        for number in (0..100_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let accounts = [account(number * 7), account(number * 7 + 701)];
            let count = transfer(&client, accounts).await.into_iter().count();
            transfers.fetch_add(count, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(bank));
        let _stop = StopOnDrop(&is_over);
        let mut keys = (1..).map(|number| account(number * 311));
        source.until("regions split and merge", || {
            try_split(&source, &keys.next().unwrap());
            let mut logs = source.machines.iter().map(|it| it.log());
            logs.any(|it| it.contains("merged a region"))
        });
        source.until("transfers run", || transfers.load(Ordering::Relaxed) > 20);
        let words = format!("backup {dir}/b --rate-limit 18KiB");
        let mut backup = spawn_ctl(&source, &words, &dir);
        source.until("a file is written", || !ssts(&dir).is_empty());
        source.kill(2);
        assert_eq!(backup.exit_status().unwrap(), None, "{}", backup.log());
        source.until("the backup has ended", || {
            try_split(&source, &keys.next().unwrap());
            backup.exit_status().unwrap().is_some()
        });
        let status = backup.exit_status().unwrap().unwrap();
        assert!(status.success(), "{}", backup.log());
    });

    let target = cluster(1, "");
    target.restore(&format!("{dir}/b"));
    let balances = read(&target).into_values();
    let balances: Vec<i64> = balances.map(|it| it.trim().parse().unwrap()).collect();
    assert_eq!(balances.len(), ACCOUNTS);
    assert_eq!(balances.iter().sum::<i64>(), 100 * ACCOUNTS as i64);
    assert!(balances.iter().any(|it| *it != 100));
}

/// Ends a workload, also when the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test_case(""; "v1")]
#[test_case(V1_TTL; "v1 with ttl")]
#[test_case(API_V2; "v2")]
fn raw_keys_are_restored_with_their_ttl(config: &str) {
    let (source, target, (_dir, dir)) = (cluster(1, config), cluster(1, config), directory());
    let (client, mut expected) = (raw_client(&source, config), pairs(300, 3));
    let has_ttl = !config.is_empty();
    source.runtime.block_on(async {
        client.batch_put(expected.clone()).await.unwrap();
        client.delete("key0007".to_owned()).await.unwrap();
        client.put("other".to_owned(), "1").await.unwrap();
        if has_ttl {
            let (key, value) = expected.first_key_value().unwrap();
            let put = client.put_with_ttl(key.clone(), value.clone(), 5000);
            put.await.unwrap();
        }
    });
    expected.remove("key0007");
    let keyspace = keyspace_flag(config);
    source.prints(
        &format!("{keyspace}backup {dir}/b --raw --prefix key"),
        "raw data has no snapshot",
    );
    target.restore(&format!("{dir}/b"));
    assert_eq!(read_raw(&target, config), expected);
    let client = raw_client(&target, config);
    target.runtime.block_on(async {
        if has_ttl {
            let ttl = client.get_key_ttl_secs("key0000".to_owned()).await.unwrap();
            assert!((4000..=5000).contains(&ttl.unwrap()), "{ttl:?}");
        }
        client.put("key0001".to_owned(), "new").await.unwrap();
    });
    assert_eq!(read_raw(&target, config)["key0001"], "new");
}

#[test]
fn a_keyspace_is_restored_under_another_name() {
    let (site, (_dir, dir)) = (cluster(1, API_V2), directory());
    create_keyspace(&site, &json!({"name": "copy"}));
    site.run(&format!("--keyspace DEFAULT txn put a {}", "x".repeat(300)));
    site.run("--keyspace DEFAULT txn put b 2");
    site.run(&format!("--keyspace DEFAULT backup {dir}/b"));
    site.run(&format!("--keyspace copy restore {dir}/b"));
    let export = |name| site.run(&format!("--keyspace {name} export - --format jsonl"));
    assert_eq!(export("DEFAULT").lines().count(), 2);
    assert_eq!(export("copy"), export("DEFAULT"));
    let restore = format!("restore {dir}/b");
    cluster(1, "").fails(&restore, "is a backup of API V2");
}

#[test]
fn a_damaged_backup_or_a_wrong_key_changes_nothing() {
    let (source, target, (_dir, dir)) = (cluster(1, ""), cluster(1, ""), directory());
    let expected = pairs(200, 4);
    write(&source, &expected);
    for (name, digit) in [("key", "7"), ("wrong", "8")] {
        std::fs::write(format!("{dir}/{name}"), digit.repeat(64) + "\n").unwrap();
    }
    source.run(&format!("backup {dir}/b --key-file {dir}/key"));
    let rejects = |options: &str, cause: &str| {
        for command in ["backup verify", "restore"] {
            target.fails(&format!("{command} {dir}/b{options}"), cause);
        }
    };
    let key = format!(" --key-file {dir}/key");
    rejects("", "pass --key-file");
    rejects(&format!(" --key-file {dir}/wrong"), "the key is wrong");
    let backup = Path::new(&dir).join("b");
    for path in [ssts(&backup).remove(0), backup.join("backupmeta")] {
        let whole = std::fs::read(&path).unwrap();
        assert!(!whole.windows(4).any(|it| it == b"key0"), "not encrypted");
        let name = path.file_name().unwrap().to_str().unwrap();
        let mut altered = whole.clone();
        altered[whole.len() / 2] ^= 1;
        for damaged in [&altered[..], &whole[..whole.len() - 1]] {
            std::fs::write(&path, damaged).unwrap();
            rejects(&key, name);
        }
        std::fs::remove_file(&path).unwrap();
        rejects(&key, name);
        std::fs::write(&path, whole).unwrap();
    }
    assert_eq!(read(&target), Pairs::new());

    target.run("txn put key0001 mine");
    target.fails(&format!("restore {dir}/b{key}"), "is not empty");
    assert_eq!(Vec::from_iter(read(&target).values()), ["mine"]);
    target.run(&format!("restore {dir}/b{key} --overwrite"));
    assert_eq!(read(&target), expected);
}

#[test]
fn an_interrupted_backup_resumes_at_its_timestamp() {
    let (source, (_dir, dir)) = (cluster(1, ""), directory());
    let expected = pairs(3000, 5);
    write(&source, &expected);
    let mut backup = spawn_ctl(&source, &format!("backup {dir}/b --rate-limit 30KiB"), &dir);
    source.until("files are written", || ssts(&dir).len() > 4);
    backup.kill().unwrap();
    source.fails(&format!("backup verify {dir}/b"), "no complete");
    write(&source, &pairs(3000, 6));

    source.prints(&format!("backup {dir}/b"), "resuming the backup");
    let target = cluster(1, "");
    target.run(&format!("restore {dir}/b"));
    assert_eq!(read(&target), expected);
}

#[test]
fn resumed_backup_replaces_files_that_are_missing_or_altered() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();
    let expected = pairs(3000, 5);
    write(&source, &expected);

    // An interrupt saves the checkpoint.
    let mut backup = spawn_ctl(&source, &format!("backup {dir}/b --rate-limit 30KiB"), &dir);
    source.until("files are written", || ssts(&dir).len() > 6);
    backup.terminate().unwrap();
    source.until("the backup stops", || {
        backup.exit_status().unwrap().is_some()
    });

    let files = ssts(&dir);
    let (missing, altered) = files.split_at(files.len() / 2);
    for file in missing {
        std::fs::remove_file(file).unwrap();
    }
    for file in altered {
        std::fs::write(file, "other").unwrap();
    }

    source.prints(&format!("backup {dir}/b"), "copying a range again");

    let target = cluster(1, "");
    target.run(&format!("restore {dir}/b"));
    assert_eq!(read(&target), expected);
}

#[test]
fn an_incremental_backup_needs_the_versions_that_its_barrier_keeps() {
    let (mut site, (_dir, dir)) = (cluster(1, ""), directory());
    site.run("txn put a 1");
    site.run(&format!("backup {dir}/unkept"));
    site.run("txn put a 2");
    site.run(&format!("backup {dir}/kept --keep-barrier 1h"));
    site.run("txn delete a");
    let kept = site.json(&format!("backup verify {dir}/kept"))["end-ts"].as_u64();
    // The store's own barriers would expire in five minutes.
    for name in ["unkept", "kept"] {
        let ts = &site.json(&format!("backup verify {dir}/{name}"))["end-ts"];
        site.api(&format!("DELETE /gc/safepoint/backup-{ts}"), &json!({}));
    }
    site.stop(0);
    site.machines[0].config += "[pd.embedded]\ngc-life-time = \"10s\"\ngc-run-interval = \"10s\"\n";
    site.restart_serving(0);
    site.until("GC has reached the barrier", || {
        let safe_point = site.get("/gc/safepoint")["gc_safe_point"].as_u64();
        safe_point >= Some(kept.unwrap() - 1)
    });
    let words = format!("backup {dir}/b --since {dir}/unkept");
    site.fails(&words, "take a full backup");
    site.run(&format!(
        "backup {dir}/c --since {dir}/kept --keep-barrier 1h"
    ));

    // This client ignores barriers, but PD stops its safe point at them.
    let client = client(&site);
    let now = site.runtime.block_on(client.current_timestamp()).unwrap();
    assert!(!site.runtime.block_on(client.gc(now)).unwrap());
    site.run(&format!("backup {dir}/d --since {dir}/c"));
}

#[test]
fn a_backup_passes_through_s3_and_no_log_has_the_secret() {
    const SECRET: &str = "secret-of-this-test";
    let Some(minio) = test_tools::skip::program("MINIO") else {
        return;
    };
    let (source, target, (_dir, dir)) = (cluster(1, ""), cluster(3, ""), directory());
    let (address, mut command) = (free_address().to_string(), Command::new(minio));
    std::fs::create_dir_all(format!("{dir}/s3/bucket")).unwrap();
    command.args(["server", "--quiet", "--address", &address]);
    command.args(["--console-address", &free_address().to_string()]);
    command.arg(format!("{dir}/s3")).env("HOME", &dir).envs([
        ("MINIO_ROOT_USER", "test"),
        ("MINIO_ROOT_PASSWORD", SECRET),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    let _s3 = Process::spawn_command("minio", command, &Path::new(&dir).join("s3.log")).unwrap();
    source.until("S3 serves", || {
        source.http(&address, "GET /minio/health/cluster", "").0 == 200
    });
    let url = |secret: &str| {
        let file = format!("{dir}/secret");
        std::fs::write(&file, secret).unwrap();

        format!(
            "s3://bucket/b?endpoint=http://{address}&access-key=test&secret-access-key-file={file}"
        )
    };
    let expected = pairs(600, 7);
    write(&source, &expected);
    let (code, mut output) = source.ctl(&format!("backup {}", url(&format!("{SECRET}x"))));
    assert!(code == 1 && output.contains("403"), "{output}");
    output += &source.run(&format!("backup {}", url(SECRET)));
    output += &source.run(&format!("backup verify {}", url(SECRET)));
    output += &target.run(&format!("restore {}", url(SECRET)));
    assert_eq!(read(&target), expected);

    // An object of more than 8 MiB moves in several requests.
    let retry = Retry::new(
        &runtime::Runtime::system("storage", 1).unwrap(),
        std::time::Duration::from_mins(2),
    );
    let opener = Opener::new(Environment::of_process(), retry);
    let storage = opener.open(&external_storage::parse_url(&url(SECRET)).unwrap());
    let (storage, large) = (storage.unwrap(), b"prime length.".repeat(1_400_000));
    storage.write_all("large", &large).unwrap();
    assert!(storage.read_all("large").unwrap() == Some(large));
    let machines = source.machines.iter().chain(&target.machines);
    output.extend(machines.map(|it| it.log()));
    assert!(!output.contains(SECRET));
}

/// The CRCs of sequential keys cancel each other out in BR's checksum.
#[test]
fn backups_of_different_sequential_pairs_print_different_digests() {
    let site = cluster(1, "");

    let [first, second] = ["1", "2"].map(|value| {
        let pairs = (0..100).map(|number| (format!("key{number:02}"), value.to_owned()));
        write(&site, &pairs.collect());

        let (_directory, destination) = directory();
        let output = site.run(&format!("backup {destination}"));
        assert!(!output.contains("0000000000000000"), "{output}");

        let digest = output.lines().find(|line| line.starts_with("digest"));
        digest.expect(&output).to_owned()
    });
    assert_ne!(first, second);
}
