//! Flags win over variables, and variables over the profile. An error names its source.

use clap::Parser as _;
use tempfile::TempDir;
use test_case::test_case;

use super::*;
use crate::flags::Flags;

/// A home directory with a default profile, and a certificate directory `certs` beside that.
struct Home(TempDir);

impl Home {
    fn new(profile: &str, clients: &[&str]) -> Home {
        let home = Home(TempDir::new().unwrap());

        cert::create_set(home.path("certs"), &["localhost"], &["node"], clients).unwrap();
        fs::write(home.path("profile.toml"), profile).unwrap();
        home
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(".config/tikv-ctl").join(name)
    }

    /// Completes a command line. Each word is a flag, or a variable as `NAME=VALUE`.
    fn target(&self, words: &str) -> anyhow::Result<Target> {
        let (flags, assignments): (Vec<&str>, Vec<&str>) = words
            .split_whitespace()
            .partition(|word| word.starts_with("--"));

        let variables = |name: &str| -> Option<OsString> {
            if name == "HOME" {
                return Some(self.0.path().into());
            }

            let mut pairs = assignments.iter().filter_map(|word| word.split_once('='));
            let (_, value) = pairs.find(|(known, _)| *known == name)?;
            Some(value.into())
        };

        let mut target = Flags::parse_from([&["tikv-ctl", "status"][..], &flags].concat()).target;
        let pd_flag = words.contains("--pd=").then(|| target.pd.clone());

        complete(&mut target, pd_flag, &variables)?;
        Ok(target)
    }
}

#[test_case("", "p:1", "tikv-ctl"; "profile")]
#[test_case("TIKV_CTL_PD=", "p:1", "tikv-ctl"; "empty variable")]
#[test_case("TIKV_CTL_PD=v:1,w:2", "v:1,w:2", "tikv-ctl"; "variable")]
#[test_case("TIKV_CTL_PD=v:1 --pd=f:1", "f:1", "tikv-ctl --pd f:1"; "flag")]
#[test_case("--pd=127.0.0.1:2379", "127.0.0.1:2379", "tikv-ctl --pd 127.0.0.1:2379"; "flag with the default value")]
#[test_case("TIKV_CTL_PD=v:1 --no-profile", "127.0.0.1:2379", "tikv-ctl --no-profile"; "no profile")]
fn first_source_wins_and_hints_reach_the_same_cluster(words: &str, endpoints: &str, call: &str) {
    let home = Home::new("pd = ['p:1']\nkeyspace = 'k'\ncert-dir = 'certs'", &["ops"]);

    let target = home.target(words).unwrap();

    assert_eq!(target.pd.join(","), endpoints);
    assert_eq!(target.call(), call);
    assert_eq!(target.keyspace.is_none(), target.no_profile);
    assert_eq!(target.ca_path.is_none(), target.no_profile);
}

#[test_case(&["ops"], "", "ops"; "only client")]
#[test_case(&["a", "admin"], "", "admin"; "admin")]
#[test_case(&["a", "admin"], "TIKV_CTL_CERT_NAME=a", "a"; "named")]
fn certificate_directory_is_usable_as_it_is(clients: &[&str], words: &str, name: &str) {
    let home = Home::new("cert-dir = 'certs'", clients);

    let target = home.target(words).unwrap();

    let file = |name: &str| Some(home.path("certs").join(name));
    assert_eq!(target.ca_path, file("ca.pem"));
    assert_eq!(target.cert_path, file(&format!("{name}.pem")));
    assert_eq!(target.key_path, file(&format!("{name}-key.pem")));
}

#[test]
fn tls_flags_replace_all_files_of_the_profile() {
    let home = Home::new("cert-dir = 'missing'\ncert-name = 'ops'", &[]);

    let target = home
        .target("--ca-path=a --cert-path=c --key-path=k")
        .unwrap();

    assert_eq!(
        target.call(),
        "tikv-ctl --ca-path a --cert-path c --key-path k"
    );
}

#[test_case("", "TIKV_CTL_PD=host", "TIKV_CTL_PD: \"host\" is not HOST:PORT"; "no port")]
#[test_case("pd = []", "", "profile.toml lists no endpoint"; "no endpoint")]
#[test_case("pds = []", "", "invalid profile"; "unknown key")]
#[test_case("", "TIKV_CTL_PROFILE=missing", "TIKV_CTL_PROFILE: failed to read"; "missing profile")]
#[test_case("", "TIKV_CTL_CERT_DIR=missing", "TIKV_CTL_CERT_DIR: failed to list"; "missing directory")]
#[test_case("cert-dir = 'certs'", "", "a, b: choose one with --cert-name"; "several clients")]
#[test_case("cert-dir = 'certs'", "--cert-name=c", "with --cert-name: failed to read"; "missing certificate")]
#[test_case("cert-dir = 'certs'", "TIKV_CTL_CA_PATH=a", "all of TIKV_CTL_CA_PATH, "; "one of three files")]
#[test_case("", "--cert-name=a", "--cert-name needs --cert-dir"; "name without a directory")]
fn error_names_the_source_of_a_bad_value(profile: &str, words: &str, expected: &str) {
    let home = Home::new(profile, &["a", "b"]);

    let error = format!("{:#}", home.target(words).unwrap_err());

    assert!(error.contains(expected), "{error}");
}
