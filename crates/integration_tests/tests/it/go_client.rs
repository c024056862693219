//! The published Go client, which most programs use: the tests in `go` run against servers of ours. Where there is no
//! Go, or its modules cannot be had, this says so and shows nothing.

use std::convert::Infallible;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output};

use integration_tests::{Cluster, TikvServer};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use crate::replicas::{FIRST_REGIONS, until};

/// A command in the folder of the Go program.
fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("go"));
    command
}

fn printed(output: &Output) -> String {
    let all = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8_lossy(&all).into_owned()
}

/// Why the Go program cannot be built here, if so.
fn obstacle() -> Option<String> {
    match command("go", &["mod", "download"]).output() {
        Err(error) => Some(format!("there is no Go: {error}")),
        Ok(output) if !output.status.success() => {
            Some(format!("its modules cannot be had: {}", printed(&output)))
        }
        Ok(_) => None,
    }
}

/// Tells people, also when the tests pass: libtest keeps what `println!` says to itself.
fn tell(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

#[tokio::test]
async fn the_go_client_is_served() {
    if let Some(obstacle) = obstacle() {
        tell(&format!("SKIPPED: the tests of the Go client; {obstacle}"));
        return;
    }
    let unformatted = command("gofmt", &["-l", "."]).output().unwrap();
    assert_eq!(printed(&unformatted), "", "run gofmt -w");
    let vetted = command("go", &["vet", "./..."]).output().unwrap();
    assert!(vetted.status.success(), "{}", printed(&vetted));

    let mut server = TikvServer::start().await.unwrap();
    test(".", &[("PD_ADDR", server.pd_endpoints().join(","))]).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn the_go_client_works_through_failures() {
    if let Some(obstacle) = obstacle() {
        tell(&format!("SKIPPED: the Go client in a cluster; {obstacle}"));
        return;
    }
    let mut cluster = Cluster::start().await.unwrap();
    let orders = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let variables = [
        // It finds the others by itself.
        ("PD_ADDR", cluster.pd_endpoints().remove(1)),
        ("OPERATOR_ADDR", orders.local_addr().unwrap().to_string()),
    ];
    tokio::select! {
        () = test("./failover", &variables) => {}
        never = operate(&mut cluster, orders) => match never {},
    }
}

/// Runs the tests of a package of Go.
async fn test(package: &str, variables: &[(&str, String)]) {
    let mut tests = command("go", &["test", "-count=1", "-timeout=5m", "-v", package]);
    tests.envs(variables.iter().cloned());
    let output = tokio::task::spawn_blocking(move || tests.output().unwrap());
    let output = output.await.unwrap();
    assert!(output.status.success(), "{}", printed(&output));
    println!("{}", printed(&output));
}

/// Does to the servers what the test in Go asks for, a line on each connection, and answers when it is done.
async fn operate(cluster: &mut Cluster, orders: TcpListener) -> Infallible {
    let mut chosen = 0;
    loop {
        let mut connection = BufReader::new(orders.accept().await.unwrap().0);
        let mut line = String::new();
        connection.read_line(&mut line).await.unwrap();
        let (what, whom) = line.trim().split_once(' ').unwrap();
        chosen = match whom {
            "it" => chosen,
            "leader" => cluster.pd_leader().await.unwrap(),
            number => number.parse().unwrap(),
        };
        let other = cluster.pd_endpoints().remove((chosen + 1) % 3);
        let server = &mut cluster.servers[chosen];
        match what {
            "stop" => server.stop().await.unwrap(),
            "kill" => server.kill().unwrap(),
            "start" => server.restart().await.unwrap(),
            "pause" => {
                server.pause().unwrap();
                let address = server.client_address().to_string();
                let is_other = |_: &_, leader: &str| !leader.is_empty() && leader != address;
                until(&other, ("other leaders", FIRST_REGIONS), is_other).await;
            }
            "resume" => server.go_on().unwrap(),
            other => panic!("nobody knows how to {other} a server"),
        }
        connection.write_all(b"done\n").await.unwrap();
    }
}
