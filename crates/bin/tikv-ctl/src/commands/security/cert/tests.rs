//! Tests of the files that `cert` writes. `integration_tests` uses them with servers and clients.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use tempfile::TempDir;
use test_case::test_case;

use super::*;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CA_DAYS: u32 = 100;
const NEW: IssueArgs = IssueArgs {
    lifetime: Some(ReadableDuration(DAY.saturating_mul(10))),
    renew: false,
};
const RENEW: IssueArgs = IssueArgs { renew: true, ..NEW };

fn day(number: u32) -> Timestamp {
    let first: Timestamp = "2030-01-01T00:00:00Z".parse().unwrap();
    first + DAY * number
}

/// A directory with a CA of day 0.
struct Site {
    directory: Directory,
    home: TempDir,
}

impl Site {
    fn new() -> Site {
        let home = TempDir::new().unwrap();
        let directory = Directory::new(home.path().join("certs"), None);

        create_ca(&directory, ReadableDuration(DAY * CA_DAYS), day(0)).unwrap();
        Site { directory, home }
    }

    fn create_client(&self, name: &str, issue: IssueArgs, now: Timestamp) -> anyhow::Result<X509> {
        create(&self.directory, name, &Purpose::Client, issue, now)
    }

    fn files_of(&self, name: &str) -> (Vec<u8>, Vec<u8>) {
        let certificate = fs::read(self.directory.certificate_path(name)).unwrap();
        let key = fs::read(self.directory.key_path(name)).unwrap();
        (certificate, key)
    }

    fn problems(&self, now: Timestamp) -> Vec<String> {
        let entries = list::entries(&self.directory, now).unwrap();
        entries
            .into_iter()
            .filter_map(|entry| entry.problem)
            .collect()
    }
}

#[test]
fn node_certificate_has_its_names_and_a_private_key() {
    let site = Site::new();
    let hosts = ["db1", "10.0.0.1"].map(|host| Host::parse(host).unwrap());
    let purpose = Purpose::Node(hosts.into());

    create(&site.directory, "node", &purpose, NEW, day(1)).unwrap();

    let entries = list::entries(&site.directory, day(1)).unwrap();
    let [ca, node] = &entries[..] else {
        panic!("{entries:?}");
    };
    assert_eq!(ca.name, "TiKV CA 2030-01-01T00:00:00Z");
    assert_eq!(node.name, "node");
    assert_eq!(node.hosts, ["db1", "10.0.0.1"]);
    assert_eq!(node.expires.as_deref(), Some("2030-01-12T00:00:00Z"));
    assert_eq!((&ca.problem, &node.problem), (&None, &None));

    for name in [CA_NAME, "node"] {
        let metadata = fs::metadata(site.directory.key_path(name)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn existing_files_are_not_replaced() {
    let site = Site::new();
    site.create_client("app", NEW, day(0)).unwrap();
    let before = (site.files_of(CA_NAME), site.files_of("app"));

    let error = site.create_client("app", NEW, day(1)).unwrap_err();
    assert!(error.to_string().contains("pass --renew"), "{error}");
    create_ca(&site.directory, ReadableDuration(DAY), day(1)).unwrap_err();

    assert_eq!((site.files_of(CA_NAME), site.files_of("app")), before);
}

#[test]
fn renewal_extends_a_certificate_and_keeps_its_key() {
    let site = Site::new();
    site.create_client("app", RENEW, day(0)).unwrap_err();
    site.create_client("app", NEW, day(0)).unwrap();
    let (_, key) = site.files_of("app");
    assert_eq!(site.problems(day(11)), ["certificate has expired"]);

    site.create_client("app", RENEW, day(11)).unwrap();

    assert!(site.problems(day(11)).is_empty());
    assert_eq!(site.files_of("app").1, key);
}

#[test]
fn renewal_shortens_a_certificate_only_on_request() {
    let home = TempDir::new().unwrap();
    let directory = Directory::new(home.path().join("certs"), None);
    create_ca(&directory, ReadableDuration(DAY * 2_000), day(0)).unwrap();

    let expiry_after = |renew: bool, days: Option<u32>| {
        let lifetime = days.map(|days| ReadableDuration(DAY * days));
        let issue = IssueArgs { lifetime, renew };

        let certificate = create(&directory, "app", &Purpose::Client, issue, day(0)).unwrap();
        x509::expiry(&certificate).unwrap()
    };

    assert_eq!(expiry_after(false, Some(1_000)), day(1_000));
    assert_eq!(expiry_after(true, None), day(1_000));
    assert_eq!(expiry_after(true, Some(10)), day(10));
    assert_eq!(expiry_after(true, None), day(365));
}

#[test]
fn renewal_does_not_turn_a_node_into_a_client() {
    let site = Site::new();
    let purpose = Purpose::Node(vec![Host::parse("db1").unwrap()]);
    create(&site.directory, "node", &purpose, NEW, day(0)).unwrap();
    let before = site.files_of("node");

    let error = site.create_client("node", RENEW, day(1)).unwrap_err();

    assert!(error.to_string().contains("create-node"), "{error}");
    assert_eq!(site.files_of("node"), before);
}

#[test]
fn certificate_of_a_new_ca_does_not_replace_its_key() {
    let home = TempDir::new().unwrap();
    let directory = Directory::new(home.path().into(), Some(home.path().join("ca.pem")));

    let error = create_ca(&directory, ReadableDuration(DAY), day(0)).unwrap_err();

    assert!(error.to_string().contains("--ca-key"), "{error}");
}

#[test]
fn certificate_does_not_outlive_the_ca() {
    let site = Site::new();

    let certificate = site.create_client("app", NEW, day(CA_DAYS - 1)).unwrap();
    assert_eq!(x509::expiry(&certificate).unwrap(), day(CA_DAYS));

    let error = site
        .create_client("late", NEW, day(CA_DAYS + 1))
        .unwrap_err();
    assert!(error.to_string().contains("the CA has expired"), "{error}");
    assert!(!site.directory.key_path("late").exists());
}

#[test]
fn key_selects_the_signer_among_two_cas() {
    let old = Site::new();
    let new = Site::new();
    let with_new_key = Directory::new(
        old.home.path().join("certs"),
        Some(new.directory.key_path(CA_NAME)),
    );
    let create_client = || create(&with_new_key, "app", &Purpose::Client, NEW, day(0));

    let error = create_client().unwrap_err();
    assert!(error.to_string().contains("not the key of a CA"), "{error}");

    let both = [old.files_of(CA_NAME).0, new.files_of(CA_NAME).0].concat();
    fs::write(old.directory.certificate_path(CA_NAME), both).unwrap();
    let certificate = create_client().unwrap();

    let only_new = new.directory.authorities().unwrap();
    let rejection = x509::rejection(&certificate, &[], &only_new, day(0)).unwrap();
    assert_eq!(rejection, None);
}

#[test]
fn list_reports_each_file_that_would_fail() {
    let site = Site::new();
    let other = Site::new();
    let directory = &site.directory;

    other.create_client("a", NEW, day(0)).unwrap();
    fs::write(directory.certificate_path("a"), other.files_of("a").0).unwrap();

    site.create_client("b", NEW, day(0)).unwrap();
    fs::write(directory.key_path("b"), other.files_of("a").1).unwrap();

    fs::write(directory.certificate_path("c"), "text").unwrap();

    let problems = site.problems(day(0));
    let [foreign, wrong_key, no_certificate] = &problems[..] else {
        panic!("{problems:?}");
    };
    assert!(foreign.contains("issuer"), "{foreign}");
    assert!(wrong_key.ends_with("b-key.pem is not its key"));
    assert!(no_certificate.contains("not a certificate"));
}

#[test_case("ca")]
#[test_case("CA"; "ca in capitals")]
#[test_case("ca-key")]
#[test_case("../app"; "path")]
#[test_case(""; "nothing")]
fn name_that_would_hit_another_file_is_rejected(name: &str) {
    let error = Site::new().create_client(name, RENEW, day(0)).unwrap_err();

    assert!(error.to_string().starts_with("invalid name"), "{error}");
}
