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

    /// Completes a command line of `status`. Each word is a flag, or a variable as `NAME=VALUE`.
    fn target(&self, words: &str) -> anyhow::Result<Target> {
        self.target_of("status", words)
    }

    /// Like [`Home::target`], for any command.
    fn target_of(&self, command: &str, words: &str) -> anyhow::Result<Target> {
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

        let arguments = ["tikv-ctl"].into_iter().chain(command.split(' '));
        let parsed = Flags::parse_from(arguments.chain(flags));

        let mut target = parsed.target;
        let pd_flag = words.contains("--pd=").then(|| target.pd.clone());

        complete(&mut target, &parsed.command, pd_flag, &variables)?;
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

#[test_case("backup monday")]
#[test_case("restore monday --overwrite")]
#[test_case("log start logs")]
#[test_case("undo --to-time 5m")]
#[test_case("access grant app write")]
#[test_case("access revoke app")]
#[test_case("unsafe-destroy-range a b")]
fn command_that_a_keyspace_would_confine_needs_it_on_the_command_line(command: &str) {
    let home = Home::new("keyspace = 'shop'", &["ops"]);

    let error = home.target_of(command, "").unwrap_err().to_string();
    assert!(error.contains("profile.toml would confine"), "{error}");

    let error = home.target_of(command, "TIKV_CTL_KEYSPACE=hr").unwrap_err();
    assert!(error.to_string().contains("--keyspace hr"), "{error}");

    let confined = home.target_of(command, "--keyspace=shop").unwrap();
    assert_eq!(confined.call(), "tikv-ctl --keyspace shop");

    let whole = home.target_of(command, "--no-keyspace").unwrap();
    assert_eq!(whole.keyspace, None);
    assert_eq!(whole.call(), "tikv-ctl --no-keyspace");
}

#[test_case("txn get a")]
#[test_case("export pairs.csv")]
#[test_case("backup verify monday")]
#[test_case("restore --abandon")]
#[test_case("log status")]
#[test_case("access list")]
fn other_command_takes_the_keyspace_of_the_profile(command: &str) {
    let home = Home::new("keyspace = 'shop'", &["ops"]);

    let target = home.target_of(command, "").unwrap();

    assert_eq!(target.keyspace.as_deref(), Some("shop"));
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
