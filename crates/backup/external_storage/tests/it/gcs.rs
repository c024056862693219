//! Google Cloud Storage.

use std::path::Path;

use external_storage::{Error, parse_url};
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use serde_json::{Value, json};
use test_tools::object_server::{ObjectServer, Response};

use crate::{assert_first_writer_wins, assert_round_trips, open, storage};

/// Returns the key file of a service account, which signs its own tokens.
fn service_account() -> Value {
    let key = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap();
    let pem = key.private_key_to_pem_pkcs8().unwrap();

    json!({
        "type": "service_account",
        "private_key": String::from_utf8(pem).unwrap(),
        "private_key_id": "1",
        "client_email": "backup@example.com",
    })
}

fn url(server: &ObjectServer, directory: &Path, credentials: &Value) -> String {
    let file = directory.join("key.json");
    std::fs::write(&file, credentials.to_string()).unwrap();

    // BR's endpoint is that of the JSON API.
    let endpoint = format!("{}/storage/v1/", server.endpoint());
    let file = file.display();
    format!("gs://bucket/p?endpoint={endpoint}&credentials-file={file}")
}

#[test]
fn objects_are_written_read_and_deleted_with_their_options() {
    let server = ObjectServer::start();
    let directory = tempfile::tempdir().unwrap();
    let url = url(&server, directory.path(), &service_account());
    let options = "&storage-class=NEARLINE&predefined-acl=projectPrivate";
    let storage = storage(&format!("{url}{options}"));

    assert_round_trips(&*storage);
    assert!(server.objects().contains_key("/bucket/p/1/a.sst"));
    storage.delete("1/a.sst").unwrap();
    assert!(server.objects().is_empty());

    for request in server.take_requests() {
        let is_whole_upload = request.method == "PUT" && request.query.is_empty();
        let expected = match is_whole_upload || request.query.contains_key("uploads") {
            true => ("project-private", "NEARLINE"),
            false => ("", ""),
        };
        let acl = request.header("x-goog-acl");
        assert_eq!((acl, request.header("x-goog-storage-class")), expected);
        assert!(request.header("authorization").starts_with("Bearer ey"));
    }
}

#[test]
fn key_file_cannot_redirect_requests_and_no_error_has_the_token() {
    let server = ObjectServer::start();
    let other_server = ObjectServer::start();
    server.set_fault(|request| Some(Response::new(401, request.header("authorization"))));
    let mut credentials = service_account();
    credentials["gcs_base_url"] = other_server.endpoint().into();
    let directory = tempfile::tempdir().unwrap();

    let written = storage(&url(&server, directory.path(), &credentials)).write_all("name", b"");

    assert!(matches!(written, Err(Error::PermissionDenied(text)) if text.ends_with("Bearer ?")));
    assert!(other_server.take_requests().is_empty());
}

#[test]
fn credentials_other_than_a_service_account_key_are_invalid() {
    let server = ObjectServer::start();
    let directory = tempfile::tempdir().unwrap();
    let credentials = json!({"type": "external_account"});
    let backend = parse_url(&url(&server, directory.path(), &credentials)).unwrap();

    assert!(
        matches!(open(&backend), Err(Error::Invalid(text)) if text.contains("service account"))
    );
}

#[test]
fn second_writer_does_not_replace_the_object() {
    let server = ObjectServer::start();
    let directory = tempfile::tempdir().unwrap();
    let url = url(&server, directory.path(), &service_account());

    assert_first_writer_wins(&*storage(&url));
}
