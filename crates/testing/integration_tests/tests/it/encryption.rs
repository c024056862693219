//! Encryption at rest end to end, with the commands and settings of docs/operate/encryption.md.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use tempfile::TempDir;
use test_case::test_case;
use test_cluster::{PdServer, ServerBuilder, TikvServer, binaries};

use crate::clients;
use crate::failover::restart_each_under_load;
use crate::failures::eventually;
use crate::pages::block_with;
use crate::replicas::{until_others_lead, until_replicated};
use crate::upgrade::Installation;

const PAGE: &str = include_str!("../../../../../docs/operate/encryption.md");

/// It has no repetition, so compression leaves it as it is.
pub(crate) const SECRET: &str = "Zq8-wHat/a+clIent=wr0te";
const LABEL: &str = "zq8-label-of-the-store";

const ALLOWS_PLAINTEXT_DATA: &str = "security.encryption.allow-plaintext-data = true\n";

/// The directory in which the operator works, and keeps the master keys.
pub(crate) struct Site(TempDir);

impl Site {
    pub(crate) fn with_master_key() -> Site {
        let site = Site(TempDir::with_prefix("tikv-keys-").unwrap());

        site.run_block("create-key master.key", "");
        site
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn ctl(&self, pd: &str, arguments: &[&str]) -> Output {
        let mut command = Command::new(binaries::tikv_ctl().unwrap());
        if !pd.is_empty() {
            command.args(["--pd", pd]);
        }

        let command = command.args(arguments).current_dir(self.0.path());
        command.output().unwrap()
    }

    pub(crate) fn run(&self, pd: &str, arguments: &[&str]) -> String {
        let output = self.ctl(pd, arguments);

        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs the shell block with `words`, and returns the output of its last command.
    fn run_block(&self, words: &str, pd: &str) -> String {
        let run_line = |line: &str| {
            let arguments = line.strip_prefix("tikv-ctl ").unwrap().split(' ');
            self.run(pd, &Vec::from_iter(arguments))
        };

        let mut outputs = Vec::from_iter(block_with(PAGE, "sh", words).lines().map(run_line));
        outputs.pop().unwrap()
    }

    /// Returns the settings whose master key is `name`, with absolute paths.
    pub(crate) fn config(&self, name: &str) -> String {
        let settings = block_with(
            PAGE,
            "toml",
            &format!("\nmaster-key = {{ type = \"file\", path = \"{name}\""),
        );

        settings.replace(
            "path = \"",
            &format!("path = \"{}/", self.0.path().display()),
        )
    }

    pub(crate) fn server(&self, master_key: &str) -> ServerBuilder {
        TikvServer::builder().config(&self.config(master_key))
    }

    /// Returns the encryption status of the only store.
    fn status(&self, pd: &str) -> Value {
        let printed = self.run(pd, &["--json", "encryption", "status"]);

        serde_json::from_str::<Value>(&printed).unwrap()[0].take()
    }
}

/// Returns all files below `directory` but its lock, which has the id of the last process.
pub(crate) fn image(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();

    // A running server may delete any of them.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(image(&path));
        } else if !path.ends_with("LOCK") {
            files.insert(path.clone(), fs::read(path).unwrap_or_default());
        }
    }
    files
}

fn files_with_secret(directory: &Path) -> Vec<PathBuf> {
    let mut files = image(directory);

    files.retain(|_, bytes| String::from_utf8_lossy(bytes).contains(SECRET));
    files.into_keys().collect()
}

/// A value that goes to a blob file.
fn large_value() -> String {
    format!("{SECRET}{}", "x".repeat(40 << 10))
}

async fn write(server: &TikvServer, name: &str) {
    let raw = clients::raw(server).await;

    raw.put(format!("{name}-small"), SECRET).await.unwrap();
    raw.put(format!("{name}-large"), large_value())
        .await
        .unwrap();
}

async fn assert_has(server: &TikvServer, names: &[&str]) {
    let raw = clients::raw(server).await;

    for name in names {
        let small = raw.get(format!("{name}-small")).await.unwrap();
        assert_eq!(small.unwrap(), SECRET.as_bytes());

        let large = raw.get(format!("{name}-large")).await.unwrap();
        assert_eq!(large.unwrap(), large_value().as_bytes());
    }
}

/// Starts a server that has ended, with these settings.
pub(crate) async fn restart_with(server: &mut TikvServer, config: &str) -> anyhow::Result<()> {
    fs::write(server.config_file(), config)?;

    server.restart().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_server_is_encrypted_rotated_and_decrypted_again() {
    let site = Site::with_master_key();
    let mut server = TikvServer::start().await.unwrap();
    let pd = server.pd_endpoints().join(",");
    let data = server.data_dir();

    // The boundary of a region puts the secret into PD's data and into the region states.
    write(&server, "plain").await;
    let regions = site.run(&pd, &["--json", "regions", "--raw", "--key", SECRET]);
    let region_id = serde_json::from_str::<Value>(&regions).unwrap()[0]["id"].to_string();
    site.run(&pd, &["split-region", &region_id, SECRET, "--raw"]);

    assert!(!files_with_secret(&data.join("pd")).is_empty());
    assert!(!site.ctl(&pd, &["encryption", "rewrite"]).status.success());
    assert!(!site.ctl(&pd, &["encryption", "rotate"]).status.success());
    site.run(&pd, &["compact"]);

    server.stop().await.unwrap();
    restart_with(&mut server, &site.config("master.key"))
        .await
        .unwrap();
    write(&server, "encrypted").await;
    assert!(site.status(&pd)["plain-bytes"].as_u64().unwrap() > 0);
    eventually("status names the plain data", || {
        let report = site.ctl(&pd, &["status"]).stdout;
        String::from_utf8_lossy(&report).contains("still plain")
    })
    .await;

    let printed = site.run_block("encryption rewrite", &pd);
    assert!(
        printed.contains("encryption is on: 0 KiB plain"),
        "{printed}"
    );
    assert_eq!(files_with_secret(&data), [] as [PathBuf; 0]);

    // The master key changes online, and the old one is not needed after a crash.
    fs::write(server.config_file(), site.config("next.key")).unwrap();
    let printed = site.run_block("encryption rotate", &pd);
    assert!(printed.contains("new master key"), "{printed}");

    write(&server, "rotated").await;
    site.run(&pd, &["encryption", "rewrite"]);
    server.kill().unwrap();
    fs::remove_file(site.0.path().join("master.key")).unwrap();
    server.restart().await.unwrap();
    assert_eq!(site.status(&pd)["old-key-bytes"], 0);
    assert_eq!(files_with_secret(&data), [] as [PathBuf; 0]);

    let turned_off = block_with(PAGE, "toml", "allow-plaintext-data = true").replace(
        "master.key",
        &site.path().join("next.key").display().to_string(),
    );
    server.stop().await.unwrap();
    restart_with(&mut server, &turned_off).await.unwrap();
    site.run(&pd, &["encryption", "rewrite"]);

    server.stop().await.unwrap();
    restart_with(&mut server, "").await.unwrap();
    assert_has(&server, &["plain", "encrypted", "rotated"]).await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_of_the_last_release_is_encrypted_under_load() {
    let Some(released) = test_tools::skip::program("TIKV_RELEASED_SERVER") else {
        return;
    };
    let site = Site::with_master_key();
    let installation = Installation::of(&released);
    let mut cluster = installation.start_cluster().await;
    let pd = cluster.pd_endpoints().join(",");

    write(&cluster.servers[0], "plain").await;
    for server in &cluster.servers {
        let has_secret = || !files_with_secret(&server.data_dir()).is_empty();
        eventually("the replica has the plain value", has_secret).await;

        fs::write(server.config_file(), site.config("master.key")).unwrap();
    }

    installation.upgrade();
    restart_each_under_load(&mut cluster).await;

    let printed = site.run_block("encryption rewrite", &pd);
    assert_eq!(
        printed.matches("is on: 0 KiB plain").count(),
        3,
        "{printed}"
    );

    for server in &cluster.servers {
        assert_eq!(files_with_secret(&server.data_dir()), [] as [PathBuf; 0]);
    }
    assert_has(&cluster.servers[0], &["plain"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_without_the_right_keys_changes_no_byte() {
    let site = Site::with_master_key();
    let mut server = site.server("master.key").start().await.unwrap();
    write(&server, "unflushed").await;
    server.kill().unwrap();

    let data = server.data_dir();
    let mut assert_rejected = async |config: &str, message: &str| {
        assert!(PAGE.contains(&format!("| `{message}`")), "{message}");
        let before = image(&data);

        let error = restart_with(&mut server, config).await.unwrap_err();
        assert!(format!("{error:#}").contains(message), "{error:#}");
        assert!(image(&data) == before, "{message}");
    };

    let right_key = site.config("master.key");
    let other_key = right_key.replace("master.key", "next.key");
    let no_key = "";

    assert_rejected(&other_key, "failed to get the master key from").await;
    site.run("", &["encryption", "create-key", "next.key"]);
    assert_rejected(&other_key, "the master key does not open").await;
    assert_rejected(no_key, "is encrypted: set security.encryption.master-key").await;

    let no_cipher = right_key.replace("data-encryption-method", "# data-encryption-method");
    assert_rejected(&no_cipher, "would write plain text despite its master key").await;

    let elsewhere = site.0.path().join("DATA-KEYS");
    fs::rename(data.join("DATA-KEYS"), &elsewhere).unwrap();
    assert_rejected(&right_key, "its data key is not in").await;
    assert_rejected(no_key, "its data key is not in").await;
    fs::rename(elsewhere, data.join("DATA-KEYS")).unwrap();

    // A key is never overwritten.
    assert!(
        !site
            .ctl("", &["encryption", "create-key", "master.key"])
            .status
            .success()
    );

    restart_with(&mut server, &right_key).await.unwrap();
    assert_has(&server, &["unflushed"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_of_an_encrypted_server_is_restored_without_its_keys() {
    let site = Site::with_master_key();
    let mut source = site.server("master.key").start().await.unwrap();
    write(&source, "saved").await;
    site.run_block("backup monday", &source.pd_endpoints()[0]);
    source.stop().await.unwrap();

    let other_site = Site::with_master_key();
    for builder in [TikvServer::builder(), other_site.server("master.key")] {
        let mut target = builder.start().await.unwrap();
        site.run(
            &target.pd_endpoints()[0],
            &["restore", "monday", "--key-file", "backup.key"],
        );
        assert_has(&target, &["saved"]).await;

        let is_encrypted = target.data_dir().join("DATA-KEYS").exists();
        assert_eq!(
            files_with_secret(&target.data_dir()).is_empty(),
            is_encrypted
        );
        target.stop().await.unwrap();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Files {
    Plain,
    Encrypted,
}

#[test_case(Files::Plain, Files::Encrypted)]
#[test_case(Files::Encrypted, Files::Plain)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_moves_between_plain_and_encrypted_stores(of_sender: Files, of_receivers: Files) {
    let site = Site::with_master_key();
    let builder = |files| match files {
        Files::Plain => TikvServer::builder().config(ALLOWS_PLAINTEXT_DATA),
        Files::Encrypted => site.server("master.key"),
    };

    let sender = builder(of_sender).start().await.unwrap();
    let pd = sender.pd_endpoints().remove(0);
    write(&sender, "sent").await;

    // A new replica gets its data as a snapshot.
    let mut receivers = Vec::new();
    for _ in 0..2 {
        receivers.push(builder(of_receivers).join(&sender).start().await.unwrap());
    }
    until_replicated(&pd).await;

    let sender_address = sender.client_address().to_string();
    site.run(&pd, &["drain", "--no-wait", &sender_address]);
    until_others_lead(&sender, &pd).await;
    assert_has(&sender, &["sent"]).await;

    let shows_secret = |server: &TikvServer| !files_with_secret(&server.data_dir()).is_empty();
    assert_eq!(shows_secret(&sender), of_sender == Files::Plain);
    assert_eq!(
        receivers.iter().any(shows_secret),
        of_receivers == Files::Plain
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_directory_starts() {
    let site = Site::with_master_key();
    let mut server = site.server("master.key").start().await.unwrap();
    write(&server, "moved").await;
    server.stop().await.unwrap();

    let new_home = server.copy_home().unwrap();
    drop(server);

    let moved = site.server("master.key").start_in(new_home).await.unwrap();
    assert_has(&moved, &["moved"]).await;
}

/// Returns whether `text` has as many bytes as a key, in hex or as a list of numbers.
fn may_show_key(text: &str) -> bool {
    const KEY_BYTES: usize = 32;

    let mut hex_runs = text.split(|symbol: char| !symbol.is_ascii_hexdigit());
    let mut lists = text.split(|symbol: char| !symbol.is_ascii_digit() && !", ".contains(symbol));

    hex_runs.any(|digits| digits.len() >= 2 * KEY_BYTES)
        || lists.any(|list| list.split(',').count() >= KEY_BYTES)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_key_is_in_the_log_or_in_the_served_configuration() {
    let site = Site::with_master_key();
    let builder = site.server("master.key").config("[log]\nlevel = 'debug'");
    let mut server = builder.start().await.unwrap();
    site.run(&server.pd_endpoints()[0], &["encryption", "rotate"]);

    let config = test_cluster::get(server.status_address(), "/config").await;
    let config = config.unwrap().body;
    assert!(config.contains("master.key"), "{config}");

    server.stop().await.unwrap();
    let log = server.log();
    assert!(log.contains("rotated the encryption keys"), "{log}");

    let master_key = fs::read_to_string(site.0.path().join("master.key")).unwrap();
    assert!(may_show_key(&master_key));

    let mut lines = config.lines().chain(log.lines());
    assert_eq!(lines.find(|line| may_show_key(line)), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_pd_converts_its_data_at_a_start() {
    let site = Site::with_master_key();
    let config = site.0.path().join("pd.toml");
    fs::write(&config, "").unwrap();

    let arguments = vec!["--config".to_owned(), config.display().to_string()];
    let mut pd = PdServer::start_with(arguments).await.unwrap();
    let address = pd.address().to_string();

    let builder = TikvServer::builder().pd_endpoints(&address);
    let mut store = builder
        .argument("--labels")
        .argument(format!("zone={LABEL}"))
        .start()
        .await
        .unwrap();
    store.stop().await.unwrap();

    let shows_label = |pd: &PdServer| {
        let files = image(&pd.data_dir()).into_values();
        files
            .into_iter()
            .any(|bytes| String::from_utf8_lossy(&bytes).contains(LABEL))
    };
    for (settings, is_visible) in [(String::new(), true), (site.config("master.key"), false)] {
        pd.stop().await.unwrap();
        fs::write(&config, settings).unwrap();
        pd.restart().await.unwrap();

        assert_eq!(shows_label(&pd), is_visible);
        let stores = test_cluster::get(pd.address(), "/pd/api/v1/stores").await;
        assert!(stores.unwrap().body.contains(LABEL));
    }
    pd.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_fails_until_a_pd_server_has_the_new_master_key() {
    let site = Site::with_master_key();
    site.run("", &["encryption", "create-key", "next.key"]);

    let config = site.path().join("pd.toml");
    fs::write(&config, site.config("master.key")).unwrap();
    let arguments = vec!["--config".to_owned(), config.display().to_string()];
    let mut pd = PdServer::start_with(arguments).await.unwrap();
    let address = pd.address().to_string();

    // This configuration names `master.key` as the previous key.
    let builder = site.server("next.key").pd_endpoints(&address);
    let _store = builder.start().await.unwrap();

    let output = site.ctl(&address, &["encryption", "rotate"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{output:?}");
    assert!(said.contains("keeps the old master key"), "{said}");

    pd.stop().await.unwrap();
    fs::write(&config, site.config("next.key")).unwrap();
    pd.restart().await.unwrap();

    site.run(&address, &["encryption", "rotate"]);
}
