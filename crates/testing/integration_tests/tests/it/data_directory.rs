//! Data directories that a server must not use: foreign and corrupt ones. The server names the
//! directory and the problem, exits, and changes nothing. A foreign file among its own stays too.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use test_cluster::{TikvServer, binaries, free_address};

use crate::clients;
use crate::failures::text;
use crate::servers::data_files;

/// Starts a server that is expected to fail, and returns its output.
pub(crate) fn start_error(data_dir: &Path) -> String {
    let mut command = Command::new(binaries::tikv_server().unwrap());
    command.args(["--data-dir", &data_dir.display().to_string()]);
    for flag in ["--addr", "--status-addr", "--pd-addr"] {
        command.args([flag, &free_address().to_string()]);
    }
    let output = command.output().unwrap();
    let said = text(&output);
    assert!(!output.status.success(), "it started: {said}");
    assert!(!said.contains("panicked"), "{said}");
    said
}

/// The files below a directory, without the engine's own log, with their lengths.
fn files(dir: &Path) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&entry.path()));
        } else if !name.starts_with("LOG") && name != "LOCK" {
            found.push((entry.path(), entry.metadata().unwrap().len()));
        }
    }
    found.sort();
    found
}

#[test]
fn a_foreign_directory_is_rejected() {
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    let engine = home.path().join("db");
    fs::create_dir(&engine).unwrap();
    fs::write(engine.join("holiday.jpg"), b"not ours").unwrap();
    let said = start_error(home.path());
    assert!(
        said.contains(&engine.display().to_string()) && said.contains("does not belong"),
        "{said}"
    );
    assert_eq!(fs::read(engine.join("holiday.jpg")).unwrap(), b"not ours");
    assert_eq!(files(&engine).len(), 1);
}

#[tokio::test]
async fn start_removes_its_own_leftovers_and_reports_other_files() {
    let leftovers = ["import/temp/3", "moving/made/3/0_write", "snap/3/0"];
    let foreign = [
        "import/orders.csv",
        "import/temp/orders.csv",
        "moving/made/notes.txt",
        "moving/received/notes.txt",
        "snap/monday.tar",
    ];

    let mut server = TikvServer::start().await.unwrap();
    server.stop().await.unwrap();
    for name in leftovers.iter().chain(&foreign) {
        let path = server.data_dir().join(name);

        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }

    server.restart().await.unwrap();
    server.stop().await.unwrap();

    for name in foreign {
        assert!(server.data_dir().join(name).exists(), "{name} is gone");
        assert!(server.log().contains(name), "{name} is not reported");
    }
    for name in leftovers {
        assert!(!server.data_dir().join(name).exists(), "{name} is left");
    }
}

#[tokio::test]
async fn a_corrupt_directory_is_rejected() {
    let (mut server, raw) = clients::start_raw().await;
    raw.put("k".to_owned(), "v".to_owned()).await.unwrap();
    server.stop().await.unwrap();
    let engine = server.data_dir().join("db");
    let named = |prefix: &str| {
        let files = files(&engine).into_iter();
        let mut found = files.filter(|(path, _)| {
            let name = path.file_name().unwrap().to_str().unwrap();
            name.starts_with(prefix)
        });
        found.next().unwrap().0
    };
    for file in [named("CURRENT"), named("MANIFEST")] {
        let sound = fs::read(&file).unwrap();
        fs::write(&file, vec![0xa5; sound.len()]).unwrap();
        let before = files(&engine);
        let said = start_error(&server.data_dir());
        let said_why = ["corruption", "Corruption", "CURRENT", "MANIFEST"];
        assert!(
            said_why.iter().any(|word| said.contains(word)),
            "{}: {said}",
            file.display()
        );
        assert_eq!(files(&engine), before, "{} corrupt", file.display());
        fs::write(&file, sound).unwrap();
    }
    // Nothing else was touched: with the files put back everything is there.
    server.restart().await.unwrap();
    let raw = clients::raw(&server).await;
    assert_eq!(raw.get("k".to_owned()).await.unwrap().unwrap(), b"v");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_directory_that_only_a_later_version_can_read() {
    let mut server = TikvServer::start().await.unwrap();
    server.stop().await.unwrap();
    let dir = server.data_dir();
    let mark = dir.join("FORMAT");
    let ours = fs::read(&mark).unwrap();
    let later = "format = 5\nwritten-by = \"tikv-server 9.9.9\"\n";
    let log = dir.join("raft-engine/0000000000000001.raftlog");
    for (file, text, words) in [
        (&mark, later, ["format 5", "tikv-server 9.9.9"]),
        (&log, "entries", ["Raft log", "another directory"]),
    ] {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
        let before = files(&dir);
        let said = start_error(&dir);
        assert!(words.iter().all(|word| said.contains(word)), "{said}");
        assert_eq!(files(&dir), before);
        fs::remove_file(file).unwrap();
    }
    fs::write(&mark, ours).unwrap();
    server.restart().await.unwrap();
    server.stop().await.unwrap();
}

/// Removes the last WAL, as a file system repair or an incomplete copy would. Data that the KV
/// engine has lost is still in the Raft log, but a lost part of the Raft log cannot be replaced.
#[tokio::test]
async fn a_directory_without_its_last_log() {
    let mut server = TikvServer::start().await.unwrap();
    server.stop().await.unwrap();
    server.restart().await.unwrap();
    let raw = clients::raw(&server).await;
    raw.put("k".to_owned(), "v".to_owned()).await.unwrap();
    server.kill().unwrap();
    let last = |directory, extension| {
        let files = data_files(&server, directory, extension);
        files.into_iter().max().unwrap()
    };
    let log = last("raft", "raftlog");
    let sound = fs::read(&log).unwrap();
    fs::remove_file(&log).unwrap();

    let before = files(&server.data_dir());
    let said = start_error(&server.data_dir());
    assert_eq!(files(&server.data_dir()), before);

    let name = log.file_name().unwrap().to_str().unwrap();
    assert!(said.contains(name), "{said}");
    fs::write(&log, sound).unwrap();
    fs::remove_file(last("db", "log")).unwrap();
    server.restart().await.unwrap();
    let raw = clients::raw(&server).await;
    assert_eq!(raw.get("k".to_owned()).await.unwrap().unwrap(), b"v");
    server.stop().await.unwrap();
}
