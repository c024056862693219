//! The Rust programs that the manual shows or links: each page must match its example, and the
//! example must run. That is the whole check of the Rust API's compatibility.
//!
//! `cargo xtask test` itself runs the examples that need no cluster.

pub(crate) mod fragments;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use test_cluster::{TikvServer, binaries};

use crate::bulk::store::files_below;
use crate::pages::blocks;

const README: &str = include_str!("../../../../../README.md");
const PROGRAMS: &str = include_str!("../../../../../docs/programs/clients.md");
const RUST_CLIENT: &str = include_str!("../../../../../docs/programs/rust-client.md");
const OPTIMISTIC: &str = include_str!("../../examples/first_program.rs");
const PESSIMISTIC: &str = include_str!("../../examples/pessimistic_program.rs");
const EMBEDDED: &str = include_str!("../../../../client/embedded/examples/first_database.rs");

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

fn read(page: impl AsRef<Path>) -> String {
    fs::read_to_string(root().join(page)).unwrap()
}

fn assert_shown(page: &str, example: &str) {
    let shown = blocks(page, "rust")[0];
    let begin = example
        .find("use client")
        .expect("the program's first line");
    let end = example.find("\n}\n").expect("the end of main") + "\n}\n".len();
    let program = example[begin..end].replace("&pd_endpoint()", "\"127.0.0.1:2379\"");
    assert_eq!(program, shown);
}

#[test]
fn pages_and_examples_agree() {
    assert_shown(README, OPTIMISTIC);
    assert_shown(RUST_CLIENT, PESSIMISTIC);

    let embedding = read("docs/programs/embedding.md");
    assert!(EMBEDDED.ends_with(blocks(&embedding, "rust")[0]));
}

#[test]
fn manual_has_no_rust_block_without_a_test() {
    let mut pages = vec![root().join("README.md")];
    for folder in ["start", "operate", "programs", "reference"] {
        pages.extend(files_below(&root().join("docs").join(folder)));
    }
    pages.retain(|path| path.extension() == Some("md".as_ref()));

    let mut page_of_each_block = Vec::new();
    for page in &pages {
        let name = page.file_name().unwrap().to_str().unwrap();
        page_of_each_block.extend(read(page).matches("```rust").map(|_| name));
    }
    page_of_each_block.sort_unstable();

    let tested = ["README.md", "embedding.md", "rust-client.md", "security.md"];
    assert_eq!(page_of_each_block, tested);
}

#[test]
fn page_on_other_clients_warns_about_partial_commits() {
    assert!(PROGRAMS.contains("with `tikv-client` 0.4, `commit` can report success"));
}

#[test]
fn page_has_a_section_for_each_official_client() {
    let headings = Vec::from_iter(PROGRAMS.lines().filter(|line| line.starts_with('#')));

    for client in ["`tikv-client`", "`client-go`", "`client-java`"] {
        let has_section = headings.iter().any(|heading| heading.contains(client));
        assert!(has_section, "no section on {client}");
    }
}

async fn run(name: &'static str, server: &TikvServer) -> String {
    let program = binaries::example(name).unwrap();
    let output = tokio::task::spawn_blocking({
        let endpoint = server.pd_endpoints().remove(0);
        move || {
            Command::new(program)
                .env("PD_ADDR", endpoint)
                .output()
                .unwrap()
        }
    });
    let output = output.await.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn example_programs_run() {
    let mut server = TikvServer::start().await.unwrap();
    let printed = run("first_program", &server).await;
    assert_eq!(printed, "alice has 90\n");
    for visit in 1..3 {
        let printed = run("pessimistic_program", &server).await;
        assert_eq!(printed, format!("visit number {visit}\n"));
    }
    server.stop().await.unwrap();
}

/// Runs `cargo xtask example`, which must succeed.
fn build_and_run(example: &str, server: &TikvServer) -> Output {
    let mut xtask = binaries::xtask().unwrap();
    xtask.args(["example", example, &server.pd_endpoints()[0]]);

    let output = xtask.output().unwrap();
    assert!(output.status.success(), "{example}: {output:?}");
    output
}

#[tokio::test]
async fn command_of_the_readme_builds_and_runs_the_program() {
    let mut server = TikvServer::start().await.unwrap();
    let name = README
        .lines()
        .find_map(|line| line.strip_prefix("cargo xtask example "))
        .unwrap();

    let output = build_and_run(name, &server);
    assert!(output.stdout.ends_with(b"alice has 90\n"), "{output:?}");

    server.stop().await.unwrap();
}

/// Each of them checks its own result.
#[tokio::test]
async fn linked_examples_of_the_client_run() {
    let mut server = TikvServer::start().await.unwrap();

    for name in ["bank_transfer", "queue", "secondary_index"] {
        build_and_run(name, &server);
    }
    server.stop().await.unwrap();
}
