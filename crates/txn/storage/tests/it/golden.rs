//! Runs the golden scripts of `testdata/`: a call, `----`, its output. `BLESS=1` rewrites the
//! outputs.
//!
//! Each script starts with an empty store. A line that begins with `#` is a comment; `reset`
//! empties the store, and `restart` simulates a crash and a restart.

use std::fs;
use std::path::Path;

use api_version::{ApiV1, ApiV1Ttl, ApiV2, KvFormat};
use engine_mem::MemEngine;
use storage::Config;

use crate::harness::{Call, World};

const SEPARATOR: &str = "----";

/// Runs a script on a store whose format the file name's prefix selects, and returns it with its
/// outputs.
fn run_script(path: &Path, script: &str) -> String {
    match path.file_name().unwrap().to_str().unwrap() {
        name if name.starts_with("v1ttl-") => replay::<ApiV1Ttl>(script),
        name if name.starts_with("v2-") => replay::<ApiV2>(script),
        _ => replay::<ApiV1>(script),
    }
}

fn replay<F: KvFormat>(script: &str) -> String {
    let empty = || World::<MemEngine, F>::in_format(MemEngine::new(), 1, &Config::default());
    let mut world = empty();
    let mut out = String::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        out.push_str(line);
        out.push('\n');
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut below = Vec::new();
        while let Some(line) = lines.next_if(|line| *line != SEPARATOR && !line.is_empty()) {
            out.push_str(line);
            out.push('\n');
            below.push(line.trim().to_owned());
        }
        // The recorded output ends at the next empty line.
        if lines.next_if_eq(&SEPARATOR).is_some() {
            while lines.next_if(|line| !line.is_empty()).is_some() {}
        }
        let output = if line == "reset" {
            world = empty();
            vec!["ok".to_owned()]
        } else if line == "restart" {
            world = world.killed(1);
            vec!["ok".to_owned()]
        } else {
            world.call(&Call::parse(line, below))
        };
        out.push_str(SEPARATOR);
        out.push('\n');
        for line in output {
            out.push_str(&line);
            out.push('\n');
        }
    }
    out
}

#[test]
fn scripts_match_their_recorded_output() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let bless = std::env::var_os("BLESS").is_some();
    let mut scripts: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty());
    let mut failed = Vec::new();
    for path in scripts {
        let recorded = fs::read_to_string(&path).unwrap();
        let actual = run_script(&path, &recorded);
        if recorded == actual {
            continue;
        }
        if bless {
            fs::write(&path, actual).unwrap();
            continue;
        }
        let differs = recorded
            .lines()
            .zip(actual.lines())
            .position(|(a, b)| a != b);
        let at = differs.unwrap_or(recorded.lines().count().min(actual.lines().count()));
        failed.push(format!(
            "{}:{}: recorded {:?}, actual {:?}",
            path.display(),
            at + 1,
            recorded.lines().nth(at),
            actual.lines().nth(at)
        ));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
