//! Outages, the environment and the policy, against a server on loopback and in virtual time.

use std::time::Duration;

use runtime::{Stepper, shutdown_pair};
use test_case::test_case;
use test_tools::object_server::{ObjectServer, Response};

use super::*;
use crate::retry::is_unavailable;
use crate::{AllowedStorage, parse_url};

const KEYS: &str = "access-key=user&secret-access-key=secret";
const OWN_KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "OWN-ID"),
    ("AWS_SECRET_ACCESS_KEY", "OWN-SECRET"),
    ("AWS_SESSION_TOKEN", "OWN-TOKEN"),
];
/// The virtual time that each pause takes.
const PAUSE: Duration = Duration::from_secs(15);

fn store_retry() -> Retry {
    let stepper = Stepper::new(0);
    let time = stepper.virtual_clock().clone();

    Retry::of_store(&stepper.runtime()).reporting(move |_, _| time.advance(PAUSE))
}

/// Returns an opener that never asks a metadata address for S3's credentials.
fn opener(variables: &[(&str, &str)]) -> Opener {
    let no_metadata = [("AWS_EC2_METADATA_DISABLED", "true")];
    let environment = variables.iter().copied().chain(no_metadata).collect();

    Opener::new(environment, store_retry())
}

fn s3(server: &ObjectServer, options: &str) -> StorageBackend {
    let endpoint = server.endpoint();

    parse_url(&format!("s3://bucket/p?endpoint={endpoint}&{options}")).unwrap()
}

fn write(opener: &Opener, backend: &StorageBackend) -> Result<()> {
    opener.open(backend)?.write_all("name", b"bytes")
}

/// Without `places`, this is the policy of a store on loopback.
fn policy(places: &[&str]) -> Policy {
    let allowed = match places {
        [] => AllowedStorage::Any,
        _ => AllowedStorage::Listed(places.iter().map(ToString::to_string).collect()),
    };

    Policy {
        allowed,
        data_dir: None,
    }
}

#[test]
fn outage_of_two_minutes_only_delays_a_request() {
    let server = ObjectServer::start();
    let mut failures = 0..8;
    server.set_fault(move |_| failures.next().map(|_| Response::error(503, "SlowDown")));

    assert_eq!(write(&opener(&[]), &s3(&server, KEYS)), Ok(()));
    assert_eq!(server.objects()["/bucket/p/name"], b"bytes");
}

#[test_case(Response::error(503, "SlowDown"), "503 Service Unavailable: <Error><Code>SlowDown"; "status")]
#[test_case(Response::disconnect(), "connection closed before message completed"; "network")]
fn longer_outage_is_an_error_that_clients_retry_and_that_has_the_cause(
    failure: Response,
    cause: &str,
) {
    let server = ObjectServer::start();
    server.set_fault(move |_| Some(failure.clone()));

    let error = write(&opener(&[]), &s3(&server, KEYS)).unwrap_err();

    let message = error.to_string();
    assert!(is_unavailable(&message) && matches!(error, crate::Error::Unavailable(_)));
    for words in ["timeout after 2m", "/bucket/p/name", cause] {
        assert!(message.contains(words), "{message}");
    }
}

#[test_case(400, "InvalidArgument")]
#[test_case(501, "NotImplemented")]
#[test_case(507, "StorageFull")]
fn permanent_error_is_not_retried(status: u16, code: &'static str) {
    let server = ObjectServer::start();
    server.set_fault(move |_| Some(Response::error(status, code)));

    let message = write(&opener(&[]), &s3(&server, KEYS))
        .unwrap_err()
        .to_string();

    assert!(message.contains(code) && !is_unavailable(&message));
    assert_eq!(server.take_requests().len(), 1);
}

#[test]
fn stop_signal_ends_a_pause() {
    let server = ObjectServer::start();
    server.set_fault(|_| Some(Response::error(503, "SlowDown")));
    let (trigger, stop) = shutdown_pair();
    // The virtual time stands still, so only the signal can end the pause.
    let retry = store_retry()
        .until(stop)
        .reporting(move |_, _| trigger.trigger());

    let written = write(&opener(&[]).with_retry(retry), &s3(&server, KEYS));

    std::assert_matches!(written, Err(crate::Error::Stopped(_)));
}

#[test]
fn upload_that_the_server_has_lost_is_a_transient_failure() {
    let server = ObjectServer::start();
    server.set_fault(|request| {
        let is_part = request.query.contains_key("partNumber");
        is_part.then(|| Response::error(404, "NoSuchUpload"))
    });
    let storage = opener(&[]).open(&s3(&server, KEYS)).unwrap();

    let written = storage.write_all("name", &vec![0; 9 << 20]);

    assert!(is_unavailable(&written.unwrap_err().to_string()));
}

#[test]
fn region_and_endpoint_of_the_environment_apply_to_a_request_with_keys() {
    let server = ObjectServer::start();
    let endpoint = server.endpoint();
    let variables = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_REGION", "eu-west-1"),
    ];
    let opener = opener(&[&variables[..], &OWN_KEYS].concat());

    write(&opener, &parse_url(&format!("s3://bucket?{KEYS}")).unwrap()).unwrap();

    let request = server.take_requests().remove(0);
    let authorization = request.header("authorization");
    assert!(authorization.contains("=user/") && authorization.contains("/eu-west-1/s3/"));
    assert_eq!(request.header("x-amz-security-token"), "");
}

#[test]
fn options_of_the_url_come_before_the_environment() {
    let server = ObjectServer::start();
    let other_server = ObjectServer::start();
    let other_endpoint = other_server.endpoint();
    let opener = opener(&[
        ("AWS_ENDPOINT_URL_S3", &other_endpoint),
        ("AWS_REGION", "other"),
    ]);

    write(&opener, &s3(&server, &format!("{KEYS}&region=named"))).unwrap();

    let request = server.take_requests().remove(0);
    assert!(request.header("authorization").contains("/named/s3/"));
}

#[test_case("", &[], Ok(("DEFAULT", "", "")); "default profile")]
#[test_case("", &[("AWS_PROFILE", "backup")], Ok(("BACKUP", "eu-north-1", "")); "variable")]
#[test_case("", &OWN_KEYS, Ok(("OWN-ID", "", "")); "keys before the default profile")]
#[test_case("profile=backup", &OWN_KEYS, Ok(("BACKUP", "eu-north-1", "")); "option before keys")]
#[test_case("profile=admin", &[], Ok(("BACKUP", "", "arn:role")); "role")]
#[test_case("profile=typo", &[], Err("no readable file has"); "unknown profile")]
#[test_case("profile=login", &[], Err("export-credentials"); "single sign on")]
fn profile_supplies_keys_region_and_role(
    options: &str,
    variables: &[(&str, &str)],
    expected: std::result::Result<(&str, &str, &str), &str>,
) {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join(".aws");
    let credentials = "[default]\r\naws_access_key_id=DEFAULT\r\naws_secret_access_key=x\r\n\r\n\
        [backup]\n# aws_access_key_id = OLD\naws_access_key_id = BACKUP\naws_secret_access_key = x";
    let config = "[profile backup]\nregion = eu-north-1\n[profile login]\nsso_session = work\n\
        [profile admin]\nrole_arn = arn:role\nsource_profile = backup\n";
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("credentials"), credentials).unwrap();
    std::fs::write(directory.join("config"), config).unwrap();

    let home_variable = [("HOME", home.path().to_str().unwrap())];
    let environment = variables.iter().copied().chain(home_variable).collect();
    let backend = parse_url(&format!("s3://bucket?{options}")).unwrap();

    match (complete(&backend, &environment), expected) {
        (Ok(backend), Ok(expected)) => {
            let config = backend.get_s3();
            let found = (
                config.get_access_key(),
                config.get_region(),
                config.get_role_arn(),
            );
            assert_eq!(found, expected);
        }
        (Err(error), Err(words)) => assert!(error.to_string().contains(words), "{error}"),
        (found, _) => panic!("{found:?}"),
    }
}

#[test]
fn missing_credentials_fail_at_once() {
    let server = ObjectServer::start();

    let written = write(&opener(&[]), &s3(&server, ""));

    assert!(matches!(written, Err(Error::PermissionDenied(_))));
    assert!(server.take_requests().is_empty());
}

#[test]
fn credential_service_is_waited_for_only_after_it_has_worked() {
    let server = ObjectServer::start();
    let service = ObjectServer::start();
    let token_file = tempfile::NamedTempFile::new().unwrap();
    let opener = opener(&[
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            &format!("{}/role", service.endpoint()),
        ),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            token_file.path().to_str().unwrap(),
        ),
    ]);
    let backend = s3(&server, "");
    assert!(matches!(
        write(&opener, &backend),
        Err(Error::PermissionDenied(_))
    ));

    // These credentials have expired, so each request needs new ones.
    let credentials = r#"{"AccessKeyId": "a", "SecretAccessKey": "b", "Token": "c",
        "Expiration": "2020-01-01T00:00:00Z"}"#;
    service.put("/role", credentials.as_bytes());
    assert_eq!(write(&opener, &backend), Ok(()));

    let mut failures = 0..3;
    service.set_fault(move |_| failures.next().map(|_| Response::new(404, "")));
    assert_eq!(write(&opener, &backend), Ok(()));
}

#[test]
fn role_is_assumed_once_for_all_files_and_prefixes() {
    let server = ObjectServer::start();
    let token_service = ObjectServer::start();
    let document = "<AccessKeyId>ROLE</><SecretAccessKey>x</><SessionToken>TOKEN</>";
    let mut throttled = Some(Response::error(400, "Throttling"));
    token_service.set_fault(move |_| throttled.take().or(Some(Response::new(200, document))));
    let opener = opener(&[("AWS_ENDPOINT_URL_STS", &token_service.endpoint())]);
    let mut backend = s3(
        &server,
        &format!("{KEYS}&role-arn=arn:role/a&external-id=id"),
    );

    for prefix in ["monday", "monday", "tuesday"] {
        backend.mut_s3().set_prefix(prefix.to_owned());
        let storage = opener.open_for_client(&policy(&[]), &backend).unwrap();
        storage.write_all("name", b"").unwrap();
    }

    let [_, assume_role] = &token_service.take_requests()[..] else {
        panic!("expected the throttled request and one more");
    };
    assert!(
        assume_role
            .body
            .ends_with(b"&RoleArn=arn%3Arole%2Fa&ExternalId=id")
    );
    assert!(assume_role.header("authorization").contains("=user/"));
    for request in server.take_requests() {
        assert!(request.header("authorization").contains("=ROLE/"));
        assert_eq!(request.header("x-amz-security-token"), "TOKEN");
    }
}

#[test]
fn region_and_object_lock_are_detected() {
    let server = ObjectServer::start();
    server.set_fault(|request| {
        if !request.header("authorization").contains("/eu-west-1/") {
            return Some(Response::new(400, "").with_header("x-amz-bucket-region", "eu-west-1"));
        }
        let document = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>";
        request
            .query
            .get("object-lock")
            .map(|_| Response::new(200, document))
    });
    let opener = opener(&OWN_KEYS);

    let backend = opener.resolve(&s3(&server, "")).unwrap();

    assert_eq!(backend.get_s3().get_access_key(), "OWN-ID");
    assert_eq!(write(&opener, &backend), Ok(()));
    let upload = server.take_requests().pop().unwrap();
    assert_ne!(upload.header("x-amz-checksum-sha256"), "");
}

#[test_case(403; "not permitted")]
#[test_case(501; "not implemented")]
fn detection_is_optional(status: u16) {
    let server = ObjectServer::start();
    server.set_fault(move |_| Some(Response::new(status, "")));
    let backend = s3(&server, KEYS);

    assert_eq!(opener(&[]).resolve(&backend), Ok(backend));
}

#[test]
fn error_for_a_client_has_none_of_the_own_credentials() {
    let server = ObjectServer::start();
    server.set_fault(|request| Some(Response::new(403, format!("{:?}", request.headers))));
    let storage = opener(&OWN_KEYS).open_for_client(&policy(&[]), &s3(&server, ""));

    let message = storage
        .unwrap()
        .write_all("name", b"")
        .unwrap_err()
        .to_string();

    assert!(
        message.contains("x-amz-security-token") && !message.contains("OWN-"),
        "{message}"
    );
}

const OWN_S3: &[(&str, &str)] = &[("AWS_ENDPOINT_URL", "http://127.0.0.1:1")];
const OWN_GCS: &[(&str, &str)] = &[("GOOGLE_BASE_URL", "http://127.0.0.1:1")];
const OWN_AZURE: &[(&str, &str)] = &[
    ("AZURE_STORAGE_ACCOUNT", "own"),
    ("AZURE_STORAGE_SAS_TOKEN", "sig=1"),
];

/// The decision opens no client, so no URL is called.
#[test_case("s3://b/p?endpoint=http://127.0.0.1:1", "s3://b", OWN_S3, true; "own s3 endpoint")]
#[test_case("s3://b/p?endpoint=http://127.0.0.1:2", "s3://b", OWN_S3, false; "other s3 endpoint")]
#[test_case("s3://b/p", "http://127.0.0.1:1/b", OWN_S3, true; "s3 endpoint of the environment")]
#[test_case("s3://b?role-arn=r", "", &[], false; "role for any storage")]
#[test_case("s3://b?role-arn=r", "s3://b", &[], true; "role for a listed storage")]
#[test_case("s3://b?profile=default", "", &[], false; "profile for any storage")]
#[test_case("gcs://b/p", "gs://b", &[], true; "gcs by its other scheme")]
#[test_case("gcs://b/p", "s3://b", &[], false; "bucket of another provider")]
#[test_case("gcs://b?endpoint=http://127.0.0.1:2", "", &[], false; "gcs token to an endpoint")]
#[test_case("gcs://b?endpoint=http://127.0.0.1:2", "http://127.0.0.1:2", &[], false; "gcs token to a listed endpoint")]
#[test_case("gcs://b?endpoint=http://127.0.0.1:1", "", OWN_GCS, true; "gcs token to the own endpoint")]
#[test_case("azure://c/p?account-name=own", "azblob://c", OWN_AZURE, true; "own account")]
#[test_case("azure://c/p?account-name=other", "azure://c", OWN_AZURE, false; "other account")]
#[test_case("azure://c?endpoint=http://127.0.0.1:2", "", OWN_AZURE, false; "azure token to an endpoint")]
#[test_case("azure://c?endpoint=http://127.0.0.1:2&account-key=a2V5", "", OWN_AZURE, true; "key of the request")]
fn policy_guards_places_and_own_credentials(
    url: &str,
    allowed: &str,
    variables: &[(&str, &str)],
    is_admitted: bool,
) {
    let policy = policy(&Vec::from_iter(allowed.split_whitespace()));
    let environment = variables.iter().copied().collect();

    match policy.admit_cloud(&parse_url(url).unwrap(), &environment) {
        Ok(_) => assert!(is_admitted),
        Err(error) => assert!(
            !is_admitted && matches!(error, Error::PermissionDenied(_)),
            "{error}"
        ),
    }
}

#[test_case("s3://other?endpoint=http://localhost:1/b&force-path-style=false"; "path before a virtual host")]
#[test_case("s3://other?endpoint=http://localhost:1/b/%252e%252e"; "encoded parent")]
#[test_case("s3://other?endpoint=http://localhost:1/b/%3F"; "query")]
fn endpoint_cannot_pose_as_an_allowed_bucket(url: &str) {
    let policy = policy(&["http://localhost:1/b"]);

    let admitted = policy.admit_cloud(&parse_url(url).unwrap(), &Environment::default());

    assert!(matches!(admitted, Err(Error::Invalid(_))));
}
