//! Objects in a temporary directory: their visibility, their names and their access.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use test_case::test_case;

use super::*;

#[test]
fn object_is_visible_only_when_it_is_finished() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Local::open(directory.path(), None).unwrap();
    let mut writer = storage.create("1/a.sst").unwrap();
    writer.write(b"lost").unwrap();
    assert_eq!(storage.read_all("1/a.sst"), Ok(None));
    drop(writer);
    assert_eq!(fs::read_dir(directory.path().join("1")).unwrap().count(), 0);

    let bytes = vec![7; crate::CHUNK_BYTES + 1];
    storage.write_all("1/a.sst", &bytes).unwrap();
    assert_eq!(storage.read_all("1/a.sst"), Ok(Some(bytes)));
    (0..2).for_each(|_| storage.delete("1/a.sst").unwrap());
    assert_eq!(storage.read_all("1/a.sst"), Ok(None));
}

#[test_case("../x"; "parent")]
#[test_case("a/../../x"; "parent further down")]
#[test_case("/x"; "absolute")]
#[test_case(""; "empty")]
fn name_cannot_leave_the_root(name: &str) {
    let directory = tempfile::tempdir().unwrap();
    let storage = Local::open(directory.path(), None).unwrap();
    assert!(matches!(storage.create(name), Err(Error::Invalid(_))));
    assert!(matches!(storage.open(name), Err(Error::Invalid(_))));
    assert!(matches!(storage.delete(name), Err(Error::Invalid(_))));
}

#[test]
fn second_writer_does_not_replace_the_object() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Local::open(directory.path(), None).unwrap();

    assert_eq!(storage.write_once("lock", b"first"), Ok(b"first".to_vec()));

    // This writer has looked for the object before the first one has created it.
    storage.write_if_absent("lock", b"second").unwrap();

    assert_eq!(storage.write_once("lock", b"third"), Ok(b"first".to_vec()));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn directory_disappears_with_its_last_object_but_the_root_stays() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Local::open(directory.path(), None).unwrap();
    storage.write_all("base/1/4/a.sst", b"").unwrap();
    storage.write_all("base/2/4/a.sst", b"").unwrap();

    storage.delete("base/1/4/a.sst").unwrap();
    assert!(!directory.path().join("base/1").exists());

    storage.delete("base/2/4/a.sst").unwrap();
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn listing_fails_if_an_entry_cannot_be_examined() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Local::open(directory.path(), None).unwrap();
    storage.write_all("v1/intact", b"").unwrap();

    // A link to itself makes `stat` fail for root too.
    std::os::unix::fs::symlink("broken", directory.path().join("v1/broken")).unwrap();

    std::assert_matches!(storage.list("v1"), Err(Error::Io(_)));
}

fn mode_of(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

#[test_case(0o700, 0o700, 0o600; "private")]
#[test_case(0o755, 0o700, 0o600; "as mkdir leaves it")]
#[test_case(0o1777, 0o700, 0o600; "like tmp")]
#[test_case(0o750, 0o750, 0o640; "group may read")]
#[test_case(0o2770, 0o770, 0o640; "group may write")]
#[test_case(0o775, 0o770, 0o640; "group may write and all may read")]
#[test_case(0o2777, 0o777, 0o644; "all may write")]
fn new_entries_are_shared_as_their_directory_is(chosen: u32, directory_mode: u32, file_mode: u32) {
    let parent = tempfile::tempdir().unwrap();
    fs::set_permissions(parent.path(), fs::Permissions::from_mode(chosen)).unwrap();

    let root = parent.path().join("backups/log");
    create_directory(&root).unwrap();
    let storage = Local::open(&root, None).unwrap();
    storage.write_all("v1/name", b"").unwrap();

    assert_eq!(mode_of(&root), directory_mode);
    assert_eq!(mode_of(&root.join("v1")), directory_mode);
    assert_eq!(mode_of(&root.join("v1/name")), file_mode);
}

#[test]
fn what_root_writes_belongs_to_the_owner_of_the_directory() {
    const STORE_USER: u32 = 10_001;
    const STORE_GROUP: u32 = 10_002;

    // Any other user keeps the directory, and the test then checks only that nothing is given away.
    let directory = tempfile::tempdir().unwrap();
    let _ = std::os::unix::fs::chown(directory.path(), Some(STORE_USER), Some(STORE_GROUP));
    let expected = fs::metadata(directory.path()).unwrap();

    let storage = Local::open(directory.path(), None).unwrap();
    storage.write_all("log.json", b"first").unwrap();
    storage.write_all("log.json", b"second").unwrap();
    storage.write_all("catalog/1.json", b"").unwrap();

    for name in ["log.json", "catalog", "catalog/1.json"] {
        let found = fs::metadata(directory.path().join(name)).unwrap();

        assert_eq!(found.uid(), expected.uid(), "{name}");
        assert_eq!(found.gid(), expected.gid(), "{name}");
    }
}
