//! Unpacks and runs the packages that `cargo xtask dist` builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use test_case::test_case;
use test_cluster::{TikvServer, binaries};

/// Runs a command that must succeed, and returns its output.
fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let reported = String::from_utf8_lossy(&output.stdout).into_owned();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}:\n{reported}\n{said}");
    reported
}

/// The only file in `directory` whose name ends so.
fn only(directory: &Path, end: &str) -> PathBuf {
    let paths = fs::read_dir(directory).unwrap();
    let paths = paths.map(|entry| entry.unwrap().path());
    let mut found = paths.filter(|path| path.to_string_lossy().ends_with(end));
    let first = found.next().unwrap();
    assert_eq!(found.next(), None);
    first
}

#[tokio::test]
async fn packages_bring_a_server_that_starts_from_its_sample_configuration() {
    if !test_tools::skip::has_programs(&["dpkg-shlibdeps"]) {
        return;
    }

    let home = TempDir::with_prefix("tikv-packages-").unwrap();
    let programs = binaries::tikv_server().unwrap();
    let mut dist = binaries::xtask().unwrap();
    dist.args(["dist", "--fast", "--programs"])
        .arg(programs.parent().unwrap())
        .arg("--out")
        .arg(home.path());
    printed(&mut dist);

    let package = only(home.path(), ".deb");
    let installed = home.path().join("installed");
    let mut unpack = Command::new("dpkg-deb");
    printed(unpack.arg("--extract").arg(&package).arg(&installed));
    let depends = printed(
        Command::new("dpkg-deb")
            .arg("--field")
            .arg(&package)
            .arg("Depends"),
    );
    assert!(depends.contains("libc6 (>="), "{depends}");
    assert!(!depends.contains("libstdc++"), "{depends}");

    let sample = fs::read_to_string(installed.join("usr/share/tikv/tikv.toml")).unwrap();
    let mut server = TikvServer::builder()
        .installed(installed.join("usr/bin/tikv-server"))
        .config(&sample)
        .start()
        .await
        .unwrap();

    // The tool is that of the tarball, so that both are seen to work.
    let tarball = only(home.path(), ".tar.gz");
    let elsewhere = home.path().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let mut unpack = Command::new("tar");
    printed(unpack.arg("-xzf").arg(&tarball).arg("-C").arg(&elsewhere));
    let top = only(&elsewhere, "");
    let tool = |words: &[&str]| {
        let mut tool = Command::new(top.join("bin/tikv-ctl"));
        printed(tool.arg("--pd").args(server.pd_endpoints()).args(words))
    };
    tool(&["raw", "put", "k", "from a package"]);
    assert!(tool(&["raw", "get", "k"]).contains("from a package"));
    server.stop().await.unwrap();
}

#[test_case("libprivate.so.1"; "library in no package")]
#[test_case("libm.so.6"; "newer copy of a packaged library")]
fn program_that_needs_more_than_the_distribution_has_is_not_packaged(library: &str) {
    if !test_tools::skip::has_programs(&["dpkg-shlibdeps"]) {
        return;
    }

    let home = TempDir::with_prefix("tikv-packages-").unwrap();
    let compile = |source: &str, output: &str, flags: &[&str]| {
        fs::write(home.path().join("source.c"), source).unwrap();

        let mut compiler = Command::new("cc");
        compiler.args(["source.c", "-o", output]).args(flags);
        printed(compiler.current_dir(&home));
    };

    let soname = format!("-Wl,-soname,{library}");
    compile("int novel() { return 0; }", library, &["-shared", &soname]);

    let caller = "int novel(); int main() { return novel(); }";
    compile(caller, "tikv-server", &[library]);

    let out = home.path().join("out");
    let mut dist = binaries::xtask().unwrap();
    dist.args(["dist", "--fast", "--programs"]).arg(home.path());
    let output = dist.arg("--out").arg(&out).output().unwrap();

    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(error.contains("tikv-server needs libraries"), "{error}");
    assert_eq!(fs::read_dir(out).unwrap().count(), 0);
}
