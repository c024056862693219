//! The example programs, and the OpenAPI document under an outside tester.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{start, success};
use crate::change_feed::API_V2;
use crate::operations::site::output_of;

const DOCUMENT: &str = include_str!("../../../../../../docs/reference/openapi.json");

const EXAMPLE_OUTPUT: &str = "hello world\ncounter 1\ncounter 2\nmoved: true\n\
    listed account/bob\nchanged account/carol\n";

/// Schemathesis would wait for the end of a watch. Its other checks want what the API does not
/// promise, such as that every request within the schema succeeds.
const SCHEMATHESIS_FLAGS: &str = "--exclude-operation-id watch --max-examples 100 --checks \
    not_a_server_error,status_code_conformance,content_type_conformance,\
    response_headers_conformance,response_schema_conformance";

async fn run_example(interpreter: &str, file: &str) {
    if !test_tools::skip::has_programs(&[interpreter]) {
        return;
    }
    let (mut server, api) = start("").await;

    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/http_api/examples");
    let mut command = Command::new(interpreter);
    command
        .arg(examples.join(file))
        .arg(format!("http://{}", api.0));

    // The server is local, whatever proxy the environment names.
    assert_eq!(output_of(command.env("no_proxy", "*")), EXAMPLE_OUTPUT);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn python_example_runs() {
    run_example("python3", "tour.py").await;
}

#[tokio::test]
async fn javascript_example_runs() {
    run_example("node", "tour.mjs").await;
}

#[tokio::test]
async fn served_document_is_the_documented_one() {
    let (mut server, api) = start("").await;

    let served = success(&api.get("/v1/openapi.json").await);

    assert_eq!(served, serde_json::from_str::<Value>(DOCUMENT).unwrap());
    server.stop().await.unwrap();
}

#[tokio::test]
async fn outside_tester_finds_no_response_outside_the_schema() {
    let Some(schemathesis) = test_tools::skip::program("SCHEMATHESIS") else {
        return;
    };

    for config in ["", API_V2] {
        let (mut server, api) = start(config).await;
        let home = tempfile::tempdir().unwrap();

        let mut command = Command::new(&schemathesis);
        command.args(["run", &format!("http://{}/v1/openapi.json", api.0)]);
        command.args(SCHEMATHESIS_FLAGS.split_whitespace());

        let report = output_of(command.current_dir(&home).env("no_proxy", "*"));
        println!("{report}");
        server.stop().await.unwrap();
    }
}
