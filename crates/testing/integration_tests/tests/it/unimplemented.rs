//! Every RPC of the schema: the implemented ones are served, and all others return `UNIMPLEMENTED`.

use std::collections::BTreeSet;

use grpcio::RpcStatusCode;
use protobuf::Message;
use protobuf::descriptor::FileDescriptorSet;
use test_cluster::TikvServer;

use crate::wire::{LIVE, LIVE_STREAMS, LIVE_WITHOUT_CONTEXT, Outcome, Wire};

fn schema() -> BTreeSet<String> {
    let set = FileDescriptorSet::parse_from_bytes(kvproto::FILE_DESCRIPTOR_SET).unwrap();
    let file = set
        .get_file()
        .iter()
        .find(|file| file.get_name() == "tikvpb.proto")
        .unwrap();
    let service = file
        .get_service()
        .iter()
        .find(|service| service.get_name() == "Tikv")
        .unwrap();
    service
        .get_method()
        .iter()
        .map(|method| method.get_name().to_owned())
        .collect()
}

fn live() -> impl Iterator<Item = &'static str> {
    let unary = LIVE.iter().map(|rpc| rpc.name);
    let others = LIVE_STREAMS.iter().chain(LIVE_WITHOUT_CONTEXT);
    unary.chain(others.copied())
}

#[tokio::test]
async fn other_rpcs_return_unimplemented() {
    let mut server = TikvServer::builder().one_region().start().await.unwrap();
    let wire = Wire::connect(&server).await;
    let live: BTreeSet<String> = live().map(str::to_owned).collect();
    let schema = schema();
    assert!(live.is_subset(&schema));
    for name in schema.difference(&live) {
        let path: &'static str = format!("/tikvpb.Tikv/{name}").leak();
        // On the wire a stream of one message looks like a single request.
        let error = wire.send_bytes(path, Vec::new()).await.expect_err(name);
        assert_eq!(
            error.code(),
            RpcStatusCode::UNIMPLEMENTED,
            "{name}: {error}"
        );
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn implemented_rpcs_are_served() {
    let mut server = TikvServer::builder().one_region().start().await.unwrap();
    for rpc in LIVE {
        let outcome = loop {
            let wire = Wire::connect(&server).await;
            match rpc.send(&wire, wire.ctx()).await {
                // One of the RPCs splits the region, and PD learns of that later.
                Outcome::Region(error) if error.has_epoch_not_match() => {}
                outcome => break outcome,
            }
        };
        // Some find nothing, such as the status of a transaction that was never started.
        assert!(
            matches!(outcome, Outcome::Done(_) | Outcome::Rejected(_)),
            "{}: {outcome:?}",
            rpc.name
        );
    }
    server.stop().await.unwrap();
}

/// Returns the part of the coverage page from the name of a service to the next heading.
fn published_section(service: &str) -> String {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../docs/reference/rpc-coverage.md"
    );
    let page = std::fs::read_to_string(path).unwrap();
    let (_, rest) = page.split_once(&format!("`{service}`: ")).unwrap();
    let (section, _) = rest.split_once("\n#").unwrap();
    section.to_owned()
}

#[tokio::test]
async fn rpcs_of_the_other_services_are_served_as_published() {
    let server = TikvServer::builder().one_region().start().await.unwrap();
    let wire = Wire::connect(&server).await;

    for service in ["import_sstpb.ImportSST", "backup.Backup", "debugpb.Debug"] {
        for row in published_section(service).lines() {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let ["", name, _shape, state @ ("live" | "`UNIMPLEMENTED`"), ..] = cells[..] else {
                continue;
            };

            let response = wire.probe(&format!("/{service}/{name}")).await;
            let code = response.err().map(|status| status.code());
            assert_ne!(code, Some(RpcStatusCode::DEADLINE_EXCEEDED), "{name}");

            let is_missing = code == Some(RpcStatusCode::UNIMPLEMENTED);
            assert_eq!(is_missing, state != "live", "{name}");
        }
    }
}

#[test]
fn the_published_table_says_the_same() {
    let table = published_section("tikvpb.Tikv");
    let published: BTreeSet<&str> = table
        .lines()
        .filter_map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            (cells.get(3) == Some(&"live")).then(|| cells[1])
        })
        .collect();
    assert_eq!(published, live().collect());
}
