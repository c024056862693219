//! Checks that the programs in the top-level README and in `docs/programs/rust-client.md` match
//! the examples, and runs the examples.

use std::process::Command;

use test_cluster::{TikvServer, binaries};

const README: &str = include_str!("../../../../../README.md");
const PROGRAMS: &str = include_str!("../../../../../docs/programs/clients.md");
const RUST_CLIENT: &str = include_str!("../../../../../docs/programs/rust-client.md");
const OPTIMISTIC: &str = include_str!("../../examples/first_program.rs");
const PESSIMISTIC: &str = include_str!("../../examples/pessimistic_program.rs");

fn assert_shown(page: &str, example: &str) {
    let shown = page
        .split("```rust\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("a program on the page");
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

#[tokio::test]
async fn command_of_the_readme_builds_and_runs_the_program() {
    let mut server = TikvServer::start().await.unwrap();
    let name = README
        .lines()
        .find_map(|line| line.strip_prefix("cargo xtask example "))
        .unwrap();

    let output = binaries::xtask()
        .unwrap()
        .args(["example", name, &server.pd_endpoints()[0]])
        .output()
        .unwrap();
    server.stop().await.unwrap();

    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.ends_with(b"alice has 90\n"), "{output:?}");
}
