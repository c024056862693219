//! Opens an encrypted directory of an earlier version, and restores its backup and its log backup.

use serde_json::Value;
use test_case::test_case;
use test_cluster::{TikvServer, get};

use super::{FORMAT_4_ENCRYPTED, FORMAT_4_OF_0_1_4, extract, manifest_of};
use crate::failures::ctl_succeeds;

/// The writers of the archives have used the keys `k000` to `k119`.
const KEYS: usize = 120;

async fn assert_has_values(server: &TikvServer, expected_digests: &Value) {
    let mut digests = serde_json::Map::new();

    for key in (0..KEYS).map(|index| format!("k{index:03}")) {
        let path = format!("/v1/kv/{key}");
        let response = get(server.api_address(), &path).await.unwrap();
        if response.status == 404 {
            continue;
        }

        assert_eq!(response.status, 200, "{key}: {}", response.body);
        let digest = hex::encode(openssl::sha::sha256(&response.bytes));
        digests.insert(key, digest.into());
    }

    assert_eq!(&Value::Object(digests), expected_digests);
}

#[test_case(FORMAT_4_ENCRYPTED)]
#[test_case(FORMAT_4_OF_0_1_4)]
#[tokio::test]
async fn directory_with_a_blob_file_opens(archive: &str) {
    let home = extract(archive);
    let manifest = manifest_of(home.path());
    let config = format!(
        "[security.encryption]\n\
         data-encryption-method = \"aes256-ctr\"\n\
         master-key = {{ type = \"file\", path = {:?} }}",
        home.path().join("key")
    );

    let builder = TikvServer::builder().with_api().config(&config);
    let mut server = builder.start_in(home).await.unwrap();
    assert_has_values(&server, &manifest["data"]).await;

    server.kill().unwrap();
    server.restart().await.unwrap();
    assert_has_values(&server, &manifest["data"]).await;
}

#[test_case("backup")]
#[test_case("log")]
#[tokio::test]
async fn restores(source: &str) {
    let unpacked = extract(FORMAT_4_ENCRYPTED);
    let manifest = manifest_of(unpacked.path());
    let server = TikvServer::builder().with_api().start().await.unwrap();

    let dir = unpacked.path().display();
    let mut command = format!("restore {dir}/{source} --key-file {dir}/key");
    if source == "log" {
        command += &format!(" --to-time {}", manifest["timestamp"].as_str().unwrap());
    }

    ctl_succeeds(&server.pd_endpoints(), &command);

    assert_has_values(&server, &manifest[source]).await;
}
