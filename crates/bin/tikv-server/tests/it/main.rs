//! Tests of the binary that start no server: its output, and its handling of configuration files in
//! the encodings that editors produce.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

/// Runs the binary and returns its exit status, stdout and stderr.
fn run(args: &[&str]) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_tikv-server"))
        .args(args)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let status = output.status.code().unwrap();
    (status, text(output.stdout), text(output.stderr))
}

/// Runs `--config-check` on a file with these bytes; returns the exit status and stderr.
fn check(bytes: &[u8]) -> (i32, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    let path = file.path().to_str().unwrap();
    let (status, _, stderr) = run(&["--config", path, "--config-check"]);
    if status != 0 {
        assert_eq!(stderr.matches(path).count(), 1, "{stderr}");
    }
    (status, stderr)
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn files_in_the_encodings_of_windows_are_read_or_explained() {
    let text = "# größer\r\n[log]\r\nlevel = \"warn\"\r\n";
    assert_eq!(
        check(format!("\u{feff}{text}").as_bytes()),
        (0, String::new())
    );

    for (bytes, reason) in [
        (utf16(&format!("\u{feff}{text}")), "save the file as UTF-8"),
        (utf16(text), "save the file as UTF-8"),
        (
            b"[log]\n# gr\xf6\xdfer\n".to_vec(),
            "save the file as UTF-8",
        ),
        ("[log]\nlevel\u{a0}= 'warn'\n".into(), "line 2, column"),
    ] {
        let (status, stderr) = check(&bytes);
        assert!(status == 1 && stderr.contains(reason), "{stderr}");
    }
}

#[test]
fn sample_configuration_is_valid() {
    let (status, sample, _) = run(&["--print-sample-config"]);
    assert!(status == 0 && sample.contains("[server]"), "{sample}");
    assert_eq!(check(sample.as_bytes()), (0, String::new()));
}

#[test]
fn extra_setting_is_read_and_validated() {
    let valid = check(b"server.status-max-body-size = '1MiB'");
    assert_eq!(valid, (0, String::new()));

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "server.status-max-body-size = '2MiB'").unwrap();
    let path = file.path().to_str().unwrap();

    let (status, _, stderr) = run(&["--config", path, "--config-check"]);
    assert_eq!(status, 1);
    assert!(stderr.contains("must be from 1KiB to 1MiB"), "{stderr}");
}

#[test]
fn config_info_prints_json() {
    let (status, printed, _) = run(&["--config-info", "json", "--log-level", "warn"]);
    assert_eq!(status, 0);
    let info: Value = serde_json::from_str(&printed).unwrap();
    let parameters = info["Parameters"].as_array().unwrap();
    let level = parameters.iter().find(|key| key["Name"] == "log.level");
    assert_eq!(level.unwrap()["ValueInFile"], "warn");
}

#[test]
fn missing_configuration_file_is_reported() {
    assert!(!Path::new("/does/not/exist").exists());
    let (status, _, stderr) = run(&["--config", "/does/not/exist"]);
    assert!(status == 1 && stderr.contains("No such file"), "{stderr}");
}

#[test]
fn port_in_use_is_reported_with_its_flag() {
    const FLAGS: [&str; 4] = ["--addr", "--status-addr", "--api-addr", "--pd-addr"];

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();

    for taken_flag in FLAGS {
        let directory = tempfile::tempdir().unwrap();
        let mut args = vec!["--data-dir", directory.path().to_str().unwrap()];
        for flag in FLAGS {
            let address = if flag == taken_flag {
                &taken
            } else {
                "127.0.0.1:0"
            };
            args.extend([flag, address]);
        }

        let (status, _, stderr) = run(&args);
        assert_eq!(status, 1, "{stderr}");
        assert!(stderr.contains(&format!("listen on {taken}")), "{stderr}");
        assert!(stderr.contains(&format!("with {taken_flag}")), "{stderr}");
    }
}

#[test]
fn empty_pd_endpoint_is_accepted_only_in_a_check() {
    let home = tempfile::TempDir::new().unwrap();
    let as_tiup_passes = ["--pd", "", "--data-dir", home.path().to_str().unwrap()];

    let (status, _, stderr) = run(&[&["--config-check"], &as_tiup_passes[..]].concat());
    assert_eq!(status, 0, "{stderr}");

    let (status, _, stderr) = run(&as_tiup_passes);
    assert_eq!(status, 1);
    assert!(stderr.contains("pd.endpoints"), "{stderr}");
}

#[test]
fn allocator_declines_huge_pages() {
    // jemalloc prints its options at the exit.
    let mut server = Command::new(env!("CARGO_BIN_EXE_tikv-server"));
    server.env("MALLOC_CONF", "stats_print:true");

    let output = server.arg("--version").output().unwrap();
    let options = String::from_utf8(output.stderr).unwrap();

    let is_declined = options.contains(r#"opt.thp: "never""#);
    let kernel_has_none = options.contains(r#"opt.thp: "not supported""#);
    assert!(is_declined || kernel_has_none, "{options}");
}
