//! A store and an operator that are different Unix users share the directory of a log.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use test_cluster::{TikvServer, binaries};
use test_tools::skip::{self, Missing};

use crate::change_feed::{commit, connect};
use crate::failures::text;

/// Each user has a group with the same id. None of them needs an account.
const STORE: u32 = 60_001;
const OPERATOR: u32 = 60_002;
const OUTSIDER: u32 = 60_003;

/// Unlike `/tmp`, it is on a disk, and has room for the copies of the programs.
const PUBLIC_TMPDIR: &str = "/var/tmp";

/// Returns the arguments with which `setpriv` runs a program as `user`, in one further group.
fn identity(user: u32, further_group: u32) -> [String; 3] {
    [
        format!("--reuid={user}"),
        format!("--regid={user}"),
        format!("--groups={further_group}"),
    ]
}

/// Other users must reach the directory, so it is not in `TMPDIR`, which may be private.
fn directory_with_mode(mode: u32) -> TempDir {
    let directory = TempDir::with_prefix_in("tikv-test-", PUBLIC_TMPDIR).unwrap();
    fs::set_permissions(directory.path(), Permissions::from_mode(mode)).unwrap();
    directory
}

/// Copies a program out of the build directory, which may be private.
fn install(program: &Path, directory: &Path) -> PathBuf {
    let installed = directory.join(program.file_name().unwrap());

    // A copy by this process could still be open in the child of another test, and so not start.
    let mut command = Command::new("install");
    let status = command.arg(program).arg(&installed).status().unwrap();
    assert!(status.success());

    installed
}

#[tokio::test]
async fn operator_reads_the_log_that_a_store_of_another_user_writes() {
    let programs = directory_with_mode(0o755);

    let probe = Command::new("setpriv")
        .args(identity(STORE, STORE))
        .args(["test", "-x"])
        .arg(programs.path())
        .output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return skip::skip(Missing::Program("setpriv, as root"));
    }

    let server_program = install(&binaries::tikv_server().unwrap(), programs.path());
    let ctl_program = install(&binaries::tikv_ctl().unwrap(), programs.path());

    // The systemd unit has this umask.
    let launcher = programs.path().join("store.sh");
    let script = format!(
        "umask 077\nunset TMPDIR\nexec setpriv {} '{}' \"$@\"\n",
        identity(STORE, STORE).join(" "),
        server_program.display()
    );
    fs::write(&launcher, script).unwrap();

    let home = directory_with_mode(0o700);
    let shared = directory_with_mode(0o770);
    for directory in [&home, &shared] {
        chown(directory.path(), Some(STORE), Some(STORE)).unwrap();
    }

    let builder = TikvServer::builder()
        .config("[log-backup]\nmax-flush-interval = '1s'\n")
        .program(PathBuf::from("/bin/sh"), launcher.to_str().unwrap());
    let server = builder.start_in(home).await.unwrap();
    let client = connect(&server).await;

    let ctl_as = |identity: [String; 3], words: &[&str]| -> Output {
        let mut command = Command::new("setpriv");
        command.args(identity).arg(&ctl_program);
        command.arg("--pd").arg(server.pd_endpoints().join(","));

        // The profiles of root are private, and so may be its temporary directory.
        command.env_remove("TMPDIR");
        command.env("HOME", programs.path());
        command.env_remove("XDG_CONFIG_HOME");

        command.args(words).output().unwrap()
    };
    let run_as_operator = |words: &[&str]| {
        let output = ctl_as(identity(OPERATOR, STORE), words);
        assert!(output.status.success(), "{words:?}: {}", text(&output));
    };

    let destination = shared.path().join("log");
    let destination = destination.to_str().unwrap();

    commit(&client, &[("in the base", "v")]).await;
    run_as_operator(&["log", "start", destination]);
    commit(&client, &[("in the log", "v")]).await;
    run_as_operator(&["log", "stop"]);

    let verify = ["log", "verify", destination];
    run_as_operator(&verify);

    let of_outsider = ctl_as(identity(OUTSIDER, OUTSIDER), &verify);
    assert!(!of_outsider.status.success(), "{}", text(&of_outsider));
}
