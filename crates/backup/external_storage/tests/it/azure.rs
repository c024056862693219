//! Azure Blob Storage.

use external_storage::Error;
use test_tools::object_server::{ObjectServer, Response};

use crate::{assert_first_writer_wins, assert_round_trips, storage};

fn url(server: &ObjectServer, options: &str) -> String {
    let endpoint = server.endpoint();

    format!("azure://container/p?endpoint={endpoint}/account&account-name=account{options}")
}

#[test]
fn objects_are_written_read_and_deleted_with_their_options() {
    let server = ObjectServer::start();
    let options = "&account-key=a2V5&access-tier=cool&encryption-scope=scope";
    let storage = storage(&url(&server, options));

    assert_round_trips(&*storage);
    assert!(
        server
            .objects()
            .contains_key("/account/container/p/1/a.sst")
    );
    storage.delete("1/a.sst").unwrap();
    assert!(server.objects().is_empty());

    for request in server.take_requests() {
        let is_block = request.query.contains_key("blockid");
        let expected = match request.method.as_str() {
            "PUT" if is_block => ("", "scope"),
            "PUT" => ("Cool", "scope"),
            _ => ("", ""),
        };
        let tier = request.header("x-ms-access-tier");
        assert_eq!((tier, request.header("x-ms-encryption-scope")), expected);

        let authorization = request.header("authorization");
        assert!(authorization.starts_with("SharedKey account:"));
    }
}

#[test]
fn customer_key_is_on_every_request() {
    let server = ObjectServer::start();
    let options = format!("&account-key=a2V5&encryption-key={}", "k".repeat(32));

    assert_round_trips(&*storage(&url(&server, &options)));

    for request in server.take_requests() {
        assert!(request.header("x-ms-encryption-key").starts_with("a2tr"));
    }
}

#[test]
fn shared_access_signature_is_sent_and_is_in_no_error() {
    let server = ObjectServer::start();
    server.set_fault(|request| Some(Response::new(403, request.query["sig"].clone())));
    let storage = storage(&url(&server, "&sas-token=sv%3D1%26sig%3Dsecret%252B1"));

    let written = storage.write_all("name", b"");

    assert!(matches!(written, Err(Error::PermissionDenied(text)) if !text.contains("secret")));
    assert_eq!(server.take_requests()[0].query["sig"], "secret+1");
}

#[test]
fn second_writer_does_not_replace_the_object() {
    let server = ObjectServer::start();

    assert_first_writer_wins(&*storage(&url(&server, "&account-key=a2V5")));
}
