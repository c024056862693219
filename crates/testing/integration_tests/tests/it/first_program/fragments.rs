//! Runs the Rust blocks that cannot run as they are, because they name the addresses and files of
//! a reader. Each function here is such a block with variables in their place, and a test compares
//! the two.

use std::path::Path;

use test_cluster::TikvServer;
use tokio::runtime::Runtime;

use super::read;
use crate::change_feed::{commit, connect};
use crate::pages::blocks;

const THIS_FILE: &str = include_str!("fragments.rs");

/// The literals of the blocks, and what the functions have instead.
const VARIABLES: [(&str, &str); 7] = [
    (r#""127.0.0.1:2379""#, "pd"),
    (r#""source-pd:2379""#, "source_pd"),
    (r#""target-pd:2379""#, "target_pd"),
    (r#""s3://backups/monday""#, "url"),
    (r#""certs/ca.pem""#, r#"certs.join("ca.pem")"#),
    (r#""certs/client.pem""#, r#"certs.join("client.pem")"#),
    (
        r#""certs/client-key.pem""#,
        r#"certs.join("client-key.pem")"#,
    ),
];

/// The example in the README of `client`.
async fn transact_and_read(pd: &str) -> client::Result<()> {
    let client = client::Client::connect(pd).await?;

    client
        .transact(async |txn| {
            txn.put("alice", "90").await?;
            txn.put("bob", "110").await
        })
        .await?;

    assert_eq!(client.get("alice").await?, Some(b"90".to_vec()));
    client.close().await;
    Ok(())
}

/// The example in the README of `bulk`.
fn back_up_and_restore(url: &str, source_pd: &str, target_pd: &str) -> bulk::Result<()> {
    use bulk::{Backup, BackupOptions, Cluster, Location, Monitor, Restore, RestoreOptions};

    let monday = Location::new(url);

    let source = Cluster::connect(client::Config::new(source_pd), Monitor::new())?;
    Backup::prepare(&source, &monday, &BackupOptions::default())?.run()?;

    let target = Cluster::connect(client::Config::new(target_pd), Monitor::new())?;
    let restored = Restore::prepare(&target, &[monday], &RestoreOptions::default())?.run()?;
    println!("{}", restored.check);
    Ok(())
}

/// The block of `docs/operate/security.md`. The test of that page calls it.
pub(crate) async fn connect_with_tls(pd: &str, certs: &Path) -> client::Result<client::Client> {
    let config = client::Config::new(pd).tls(
        certs.join("ca.pem"),
        certs.join("client.pem"),
        certs.join("client-key.pem"),
    );
    let client = client::Client::connect_with(config).await?;

    Ok(client)
}

fn without_whitespace(code: &str) -> String {
    code.split_whitespace().collect()
}

#[test_case::test_case("crates/client/client/README.md", "no_run")]
#[test_case::test_case("crates/backup/bulk/README.md", "no_run")]
#[test_case::test_case("docs/operate/security.md", "rust")]
fn block_is_among_the_functions(page: &str, language: &str) {
    let page = read(page);

    // Rustdoc hides the lines that begin with `#`.
    let lines = blocks(&page, language)[0].lines();
    let mut code = String::from_iter(lines.filter(|line| !line.starts_with('#')));
    for (literal, variable) in VARIABLES {
        code = code.replace(literal, variable);
    }

    let functions = without_whitespace(THIS_FILE);
    assert!(functions.contains(&without_whitespace(&code)), "{code}");
}

#[tokio::test]
async fn example_of_client_runs() {
    let mut server = TikvServer::start().await.unwrap();

    transact_and_read(&server.pd_endpoints()[0]).await.unwrap();
    server.stop().await.unwrap();
}

/// The calls of `bulk` block, and must not be made on a thread of tokio.
#[test]
fn example_of_bulk_runs() {
    let runtime = Runtime::new().unwrap();
    let source = runtime.block_on(TikvServer::start()).unwrap();
    let target = runtime.block_on(TikvServer::start()).unwrap();
    runtime.block_on(async { commit(&connect(&source).await, &[("alice", "90")]).await });

    let backups = tempfile::tempdir().unwrap();
    let url = backups.path().join("monday").display().to_string();
    back_up_and_restore(&url, &source.pd_endpoints()[0], &target.pd_endpoints()[0]).unwrap();

    let restored = runtime.block_on(async { connect(&target).await.get("alice").await });
    assert_eq!(restored.unwrap(), Some(b"90".to_vec()));
}
