//! Names and paths that exist in a small tree, and similar ones that do not.

use super::super::text::files;
use super::*;

const STORAGE: &str = r#"
// prewrite_mutation
pub struct LockManager;
impl LockManager { fn wake_up(&self) { create("snap/last_config.toml") } }
fn prewrite_key() {}
"#;

fn found(path: &str, text: &str) -> Vec<String> {
    let tree = Tree::of(&[
        ("crates/kv/src/space/destroy.rs", STORAGE),
        ("crates/kv/src/local/mod.rs", "fn on_released() {}"),
        (
            "crates/kv/proto/kv.proto",
            "message GetRequest { uint64 start_ts = 1; }",
        ),
        (path, text),
    ]);
    let findings = check(&tree, &files(&tree)).into_iter();
    findings
        .map(|finding| format!("{} {}", finding.place, finding.message))
        .collect()
}

#[test]
fn existing_names_and_paths_are_accepted() {
    for span in [
        "prewrite_key()",
        "LockManager::wake_up",
        "kv::space::LockManager",
        "GetRequest.start_ts",
        "crates/kv/src/space/destroy.rs:3",
        "space/destroy.rs",
        "src/space/",
        "../crates/kv",
        "last_config.toml",
        "snap/",
        EXTERNAL[0],
    ] {
        assert_eq!(found("docs/a.md", &format!("`{span}`")), [""; 0]);
    }
}

#[test]
fn missing_names_and_paths_are_reported_in_markdown_and_comments() {
    for (span, problem) in [
        ("prewrite_mutation", "name in the sources"),
        ("LockManager::on_released", "name in the sources"),
        ("LockTable<K>", "name in the sources"),
        ("GetRequest.commit_ts", "name in the sources"),
        ("local/destroy.rs", "file or directory"),
        ("ace/destroy.rs", "file or directory"),
        ("crates/space", "file or directory"),
        ("other.toml", "file or directory"),
        ("backup/", "file or directory"),
    ] {
        for (path, marker) in [("a.md", ""), ("a.rs", "/// "), ("a.toml", "# ")] {
            let expected = format!("{path}:2 `{span}`: no such {problem}");
            assert_eq!(
                found(path, &format!("\n{marker}See `{span}`.\n")),
                [expected]
            );
        }
    }
}

#[test]
fn other_spans_and_the_changelog_are_not_checked() {
    let text = "`cargo run --no_such`, `word`, `NAME.bash`, `/pd/api`, `<dir>/x.rs`, `tikv_*`\n```\n`no_such`\n```";
    assert_eq!(found("a.md", text), [""; 0]);
    assert_eq!(found("CHANGELOG.md", "`no_such`"), [""; 0]);
}
