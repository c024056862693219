//! S3.

use external_storage::{Error, parse_url};
use test_case::test_case;
use test_tools::object_server::{ObjectServer, Response};

use crate::{assert_first_writer_wins, assert_round_trips, large_object, open, storage};

const SECRET: &str = "secret-of-this-test";

fn url(server: &ObjectServer, options: &str) -> String {
    let endpoint = server.endpoint();

    format!("s3://bucket/p?endpoint={endpoint}&access-key=user&secret-access-key={SECRET}{options}")
}

#[test_case(Response::error(503, "SlowDown"); "throttled")]
#[test_case(Response::error(429, "TooManyRequests"); "too many requests")]
#[test_case(Response::error(500, "InternalError"); "internal error")]
#[test_case(Response::error(400, "RequestTimeout"); "request timeout")]
#[test_case(Response::error(400, "RequestTimeoutException"); "request timeout exception")]
#[test_case(Response::error(400, "ThrottlingException"); "throttling exception")]
#[test_case(Response::error(409, "OperationAborted"); "conflict")]
#[test_case(Response::disconnect(); "closed connection")]
fn every_kind_of_request_is_retried(failure: Response) {
    let server = ObjectServer::start();
    let mut fails = false;
    server.set_fault(move |request| {
        fails = !fails;
        // A response to HEAD has no body, and so no error code.
        (fails && request.method != "HEAD").then(|| failure.clone())
    });
    let storage = storage(&url(&server, ""));

    assert_round_trips(&*storage);
    storage.delete("1/a.sst").unwrap();

    assert!(server.objects().is_empty());
}

#[test]
fn second_writer_does_not_replace_the_object() {
    let server = ObjectServer::start();

    assert_first_writer_wins(&*storage(&url(&server, "")));
}

#[test]
fn object_is_written_once_although_the_server_rejects_the_condition() {
    let server = ObjectServer::start();
    server.set_fault(|request| {
        let is_conditional = request.header("if-none-match") == "*";
        is_conditional.then(|| Response::error(501, "NotImplemented"))
    });
    let storage = storage(&url(&server, ""));

    assert_eq!(storage.write_once("lock", b"first"), Ok(b"first".to_vec()));
    assert_eq!(storage.write_once("lock", b"other"), Ok(b"first".to_vec()));
}

#[test]
fn object_that_its_writer_reads_back_is_not_archived() {
    let server = ObjectServer::start();
    let storage = storage(&url(&server, "&storage-class=DEEP_ARCHIVE"));

    storage.write_once("lock", b"first").unwrap();

    for request in server.take_requests() {
        assert_eq!(request.header("x-amz-storage-class"), "");
    }
}

/// Returns a page of a listing with one object. `paging` says how the listing goes on.
fn page(name: &str, paging: &str) -> Response {
    let document = format!(
        "<ListBucketResult>{paging}<Contents><Key>p/v1/{name}</Key><Size>0</Size>\
         <LastModified>2026-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>"
    );

    Response::new(200, document)
}

fn continued_at(token: &str) -> String {
    format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>")
}

#[test]
fn throttled_page_is_the_only_one_that_is_requested_again() {
    let server = ObjectServer::start();
    let mut throttled = Some(Response::error(503, "SlowDown"));
    server.set_fault(move |request| {
        if !request.query.contains_key("continuation-token") {
            return Some(page("a", &continued_at("second")));
        }
        let last_page = page("b", "<IsTruncated>false</IsTruncated>");
        Some(throttled.take().unwrap_or(last_page))
    });

    let names = storage(&url(&server, "")).list("v1").unwrap();

    assert_eq!(names, ["a", "b"]);
    let requests = server.take_requests();
    assert_eq!(requests.len(), 3);
    assert_eq!(requests[0].query["prefix"], "p/v1/");
}

#[test_case("<IsTruncated>true</IsTruncated><NextMarker>a</NextMarker>"; "marker")]
#[test_case(&continued_at(""); "empty token")]
#[test_case(&continued_at("same"); "token that the server ignores")]
fn listing_that_cannot_be_continued_is_an_error(paging: &str) {
    let server = ObjectServer::start();
    let only_page = page("a", paging);
    server.set_fault(move |_| Some(only_page.clone()));

    let names = storage(&url(&server, "")).list("v1");

    std::assert_matches!(names, Err(Error::Io(text)) if text.contains("the listing"));
}

#[test]
fn truncated_download_is_retried() {
    let server = ObjectServer::start();
    server.put("/bucket/p/name", b"whole");
    let storage = storage(&url(&server, ""));
    let truncate_next_download = |response: Response| {
        let mut failure = Some(response.truncated());
        server.set_fault(move |request| failure.take_if(|_| request.method == "GET"));
    };

    truncate_next_download(Response::new(200, "other"));
    assert_eq!(storage.read_all("name"), Ok(Some(b"whole".to_vec())));

    truncate_next_download(Response::new(206, "other").with_header("Content-Range", "bytes 0-4/5"));
    let chunk = storage.open("name").unwrap().next_chunk();
    assert_eq!(chunk, Ok(Some(b"whole".to_vec())));
}

#[test]
fn small_object_that_is_replaced_during_a_read_is_not_cut_to_its_old_length() {
    let server = ObjectServer::start();
    server.put("/bucket/p/name", b"new and longer");
    let mut before_replacement = Some(Response::new(200, "old"));
    server.set_fault(move |_| before_replacement.take());

    let read = storage(&url(&server, "")).read_all("name");

    assert_eq!(read, Ok(Some(b"old".to_vec())));
}

#[test]
fn error_in_a_successful_completion_is_retried() {
    let server = ObjectServer::start();
    let mut failure = Some(Response::error(200, "InternalError"));
    server.set_fault(move |request| {
        failure.take_if(|_| request.method == "POST" && request.query.contains_key("uploadId"))
    });

    let written = storage(&url(&server, "")).write_all("name", &large_object());

    assert_eq!(written, Ok(()));
    assert!(server.objects()["/bucket/p/name"] == large_object());
}

#[test]
fn rejected_request_fails_at_once_and_without_the_secret() {
    let server = ObjectServer::start();
    server.set_fault(|_| Some(Response::new(403, SECRET)));

    let written = storage(&url(&server, "")).write_all("name", b"");

    let error = written.unwrap_err().to_string();
    assert!(error.starts_with("PermissionDenied"), "{error}");
    assert!(error.ends_with('?') && !error.contains(SECRET), "{error}");
    assert_eq!(server.take_requests().len(), 1);
}

#[test]
fn dropped_writer_aborts_its_upload() {
    let server = ObjectServer::start();
    let mut writer = storage(&url(&server, "")).create("name").unwrap();
    writer.write(&large_object()).unwrap();

    drop(writer);

    let last = server.take_requests().pop().unwrap();
    assert!(last.method == "DELETE" && last.query.contains_key("uploadId"));
    assert!(server.objects().is_empty());
}

#[test]
fn acl_and_storage_class_are_signed_and_only_on_requests_that_create_an_object() {
    let server = ObjectServer::start();
    let options = "&provider=ceph&acl=bucket-owner-full-control&storage-class=STANDARD_IA";

    assert_round_trips(&*storage(&url(&server, options)));

    for request in server.take_requests() {
        let is_whole_upload = request.method == "PUT" && request.query.is_empty();
        let expected = match is_whole_upload || request.query.contains_key("uploads") {
            true => ("bucket-owner-full-control", "STANDARD_IA", true),
            false => ("", "", false),
        };
        let found = (
            request.header("x-amz-acl"),
            request.header("x-amz-storage-class"),
            request.header("authorization").contains("x-amz-acl"),
        );
        assert_eq!(found, expected, "{} {:?}", request.method, request.query);
    }
}

#[test_case("&session-token=a%0Ab"; "line break in a token")]
#[test_case("&access-key=a%0Ab"; "line break in a key")]
#[test_case("&storage-class=%C3%A4%00"; "control character in a class")]
#[test_case("&endpoint=http://127.0.0.1:1/a%20b"; "space in the endpoint")]
#[test_case("&endpoint=http://127.0.0.1:99999"; "port out of range")]
#[test_case("&endpoint=http://user:password@127.0.0.1:1"; "password in the endpoint")]
#[test_case("&endpoint=127.0.0.1:1"; "endpoint without a scheme")]
#[test_case("&force-path-style=false"; "bucket before an address")]
fn option_that_no_request_can_carry_is_invalid(option: &str) {
    let server = ObjectServer::start();

    let opened = open(&parse_url(&url(&server, option)).unwrap());

    assert!(matches!(opened, Err(Error::Invalid(text)) if !text.contains("password@")));
}
