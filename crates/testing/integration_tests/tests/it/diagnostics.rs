//! The `Diagnostics` service on the ports of a store, of the PD leader and of a PD follower.

use futures::TryStreamExt as _;
use kvproto::diagnosticspb::{
    DiagnosticsClient, SearchLogRequest, ServerInfoRequest, ServerInfoType,
};
use test_cluster::{TikvServer, get};

use crate::wire::channel;

#[tokio::test]
async fn each_port_reports_its_own_process() {
    let logs = tempfile::tempdir().unwrap();
    let rotated = "[2001/01/01 00:00:00.000 +00:00] [INFO] [Welcome to the past]\n";
    std::fs::write(logs.path().join("a-2001-01-01T00-00-00.000.log"), rotated).unwrap();
    let log_file = format!("--log-file={}/a.log", logs.path().display());
    let first = TikvServer::builder()
        .argument(log_file)
        .start()
        .await
        .unwrap();
    let second = TikvServer::builder().join(&first).start().await.unwrap();
    let (mut search, mut info) = (SearchLogRequest::default(), ServerInfoRequest::default());
    search.patterns.push("Welcome to".to_owned());
    info.tp = ServerInfoType::HardwareInfo;
    for (server, expected) in [
        (&first, &["the past", "tikv-server"][..]),
        (&second, &["--log-file"]),
    ] {
        let pd = server.pd_endpoints().remove(0);
        for address in [&server.client_address().to_string(), &pd] {
            let client = DiagnosticsClient::new(channel(address));
            let found = format!(
                "{:?}",
                client
                    .search_log(&search)
                    .unwrap()
                    .try_collect::<Vec<_>>()
                    .await
            );
            assert!(expected.iter().all(|it| found.contains(it)), "{found}");
            assert_eq!(client.server_info(&info).unwrap().items[0].tp, "cpu");
        }
        let profile = get(
            pd.parse().unwrap(),
            "/pd/api/v1/debug/pprof/profile?seconds=0",
        )
        .await
        .unwrap();
        assert!(profile.body.contains("must be from 1"), "{}", profile.body);
    }
}
