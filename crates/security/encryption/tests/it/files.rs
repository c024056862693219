//! What is read from a file, and what is on the disk.

use std::fs;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, symlink};

use data_files::HEADER_BYTES;
use encryption::{Config, Error, Method, Usage};
use proptest::prelude::*;
use test_case::test_case;

use crate::setup::{Home, SECRET};

const PLAIN_BYTES: u64 = SECRET.len() as u64;
const ENCRYPTED_BYTES: u64 = HEADER_BYTES + PLAIN_BYTES;

#[test_case(Method::Plaintext, true)]
#[test_case(Method::Aes128Ctr, false)]
#[test_case(Method::Aes192Ctr, false)]
#[test_case(Method::Aes256Ctr, false)]
fn content_is_on_the_disk_only_without_a_cipher(method: Method, is_visible: bool) {
    let home = Home::new();
    let mut config = home.config("a");
    config.data_encryption_method = method;

    home.write(&home.open(&config), "file");

    assert_eq!(home.shows_the_secret(), is_visible);
    assert_eq!(home.read(&home.open(&config), "file"), SECRET);
}

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<u8>),
    Truncate(prop::sample::Index),
    Read(prop::sample::Index, usize),
    Continue(prop::sample::Index),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => prop::collection::vec(any::<u8>(), 0..100).prop_map(Step::Append),
        1 => any::<prop::sample::Index>().prop_map(Step::Truncate),
        3 => (any::<prop::sample::Index>(), 0..100_usize)
            .prop_map(|(offset, length)| Step::Read(offset, length)),
        1 => any::<prop::sample::Index>().prop_map(Step::Continue),
    ];

    prop::collection::vec(step, 0..20)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn file_behaves_like_a_vector(steps in steps(), is_encrypted: bool) {
        let home = Home::new();
        let config = if is_encrypted { home.config("a") } else { Config::default() };
        let encryption = home.open(&config);
        let mut file = encryption.create_file(&home.path("file")).unwrap();
        let mut model = Vec::new();

        for step in steps {
            match step {
                Step::Append(data) => {
                    file.write_all(&data).unwrap();
                    model.extend(data);
                }
                Step::Truncate(size) => {
                    model.truncate(size.index(model.len() + 1));
                    file.set_size(model.len() as u64).unwrap();
                    file.seek(SeekFrom::End(0)).unwrap();
                }
                Step::Read(offset, length) => {
                    let offset = offset.index(model.len() + 1);
                    let end = model.len().min(offset + length);

                    let mut buffer = vec![0; length];
                    let count = file.read_at(&mut buffer, offset as u64).unwrap();
                    prop_assert_eq!(&buffer[..count], &model[offset..end]);
                }
                Step::Continue(size) => {
                    model.truncate(size.index(model.len() + 1));
                    let size = model.len() as u64;
                    file = encryption.continue_file(&home.path("file"), size).unwrap();
                }
            }

            prop_assert_eq!(file.size().unwrap(), model.len() as u64);
        }

        prop_assert_eq!(home.read(&encryption, "file"), model);
    }
}

#[test]
fn write_larger_than_the_buffer_is_whole() {
    let home = Home::new();
    let encryption = home.open(&home.config("a"));
    let content = SECRET.repeat(100_000);

    let file = encryption.create_file(&home.path("file")).unwrap();
    file.write_all_at(&content, 0).unwrap();

    assert!(home.read(&encryption, "file") == content);
}

#[test]
fn equal_contents_never_share_a_keystream() {
    let home = Home::new();
    let encryption = home.open(&home.config("a"));
    let ciphertext = || {
        let on_disk = fs::read(home.path("file")).unwrap();
        on_disk[HEADER_BYTES as usize..].to_vec()
    };

    home.write(&encryption, "file");
    let first = ciphertext();

    home.write(&encryption, "file");
    let recreated = ciphertext();

    encryption.rewrite_file(&home.path("file")).unwrap();
    let rewritten = ciphertext();

    let mut file = encryption.continue_file(&home.path("file"), 0).unwrap();
    file.write_all(SECRET).unwrap();
    let continued = ciphertext();

    assert_ne!(first, recreated);
    assert_ne!(recreated, rewritten);
    assert_ne!(rewritten, continued);
}

#[cfg(target_os = "linux")]
#[test]
fn full_disk_fails_a_copy_and_leaves_the_file_unchanged() {
    let home = Home::new();
    let encryption = home.open(&home.config("a"));
    let path = home.path("file");
    let fail_next_copy = || symlink("/dev/full", home.path("file.rewriting")).unwrap();

    home.write(&encryption, "file");
    let before = home.image();

    fail_next_copy();
    let error = io::Error::from(encryption.rewrite_file(&path).unwrap_err());
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(home.image(), before);

    fail_next_copy();
    let error = io::Error::from(encryption.continue_file(&path, 2).unwrap_err());
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(home.image(), before);
}

#[test]
fn opened_file_cannot_be_written() {
    let home = Home::new();
    home.write(&home.open(&Config::default()), "plain");

    let encryption = home.open(&home.config("a"));
    let file = encryption.open_file(&home.path("plain")).unwrap();

    assert!(file.write_at(SECRET, PLAIN_BYTES).is_err());
}

#[test]
fn linked_file_is_read_in_a_moved_directory() {
    let home = Home::new();
    home.write(&home.open(&home.config("a")), "file");
    fs::hard_link(home.path("file"), home.path("link")).unwrap();

    let other = Home::new();
    fs::remove_dir_all(other.root()).unwrap();
    fs::rename(home.root(), other.root()).unwrap();

    assert_eq!(other.read(&other.open(&other.config("a")), "link"), SECRET);
}

#[test]
fn file_of_another_directory_is_an_error() {
    let [home, other] = [Home::new(), Home::new()];
    let encryption = home.open(&home.config("a"));
    other.write(&other.open(&other.config("a")), "file");

    let error = encryption.open_file(&other.path("file")).unwrap_err();

    assert!(matches!(error, Error::LostDataKey { .. }), "{error}");
}

#[test_case(0)]
#[test_case(1)]
#[test_case(30)]
#[test_case(HEADER_BYTES - 1)]
#[test_case(HEADER_BYTES)]
fn file_that_ends_in_its_header_is_empty_and_can_be_continued(bytes_on_disk: u64) {
    let home = Home::new();
    let encryption = home.open(&home.config("a"));
    let path = home.path("file");

    home.write(&encryption, "file");
    let on_disk = fs::File::options().write(true).open(&path).unwrap();
    on_disk.set_len(bytes_on_disk).unwrap();

    let mut file = encryption.open_file(&path).unwrap();
    assert_eq!(file.size().unwrap(), 0);
    assert_eq!(file.read(&mut [0; 8]).unwrap(), 0);

    let mut continued = encryption.continue_file(&path, 0).unwrap();
    continued.write_all(SECRET).unwrap();
    assert_eq!(home.read(&encryption, "file"), SECRET);
    assert!(!home.shows_the_secret());
}

#[test]
fn damaged_header_field_is_corruption() {
    const FIELDS_AFTER_MAGIC: std::ops::Range<usize> = 16..48;

    let home = Home::new();
    let encryption = home.open(&home.config("a"));
    let path = home.path("file");

    home.write(&encryption, "file");
    let intact = fs::read(&path).unwrap();

    for offset in FIELDS_AFTER_MAGIC {
        let mut damaged = intact.clone();
        damaged[offset] ^= 1;
        fs::write(&path, damaged).unwrap();

        let error = io::Error::from(encryption.open_file(&path).unwrap_err());
        assert_eq!(
            error.kind(),
            io::ErrorKind::InvalidData,
            "{offset}: {error}"
        );
    }
}

#[test]
fn usage_follows_enabling_rotation_and_rewrites() {
    let home = Home::new();
    home.write(&home.open(&Config::default()), "plain");

    let encryption = home.open(&home.config("a"));
    home.write(&encryption, "old");
    encryption.rotate_data_key().unwrap();
    home.write(&encryption, "new");

    // A link to a directory above must neither count twice nor make the walk endless.
    symlink(home.db(), home.path("loop")).unwrap();

    let mixed = Usage {
        plain_bytes: PLAIN_BYTES,
        current_key_bytes: ENCRYPTED_BYTES,
        old_key_bytes: ENCRYPTED_BYTES,
    };
    assert_eq!(encryption.usage().unwrap(), mixed);

    for name in ["plain", "old"] {
        assert_eq!(home.read(&encryption, name), SECRET);
        encryption.rewrite_file(&home.path(name)).unwrap();
        assert_eq!(home.read(&encryption, name), SECRET);
    }

    let rewritten = Usage {
        current_key_bytes: 3 * ENCRYPTED_BYTES,
        ..Usage::default()
    };
    assert_eq!(encryption.usage().unwrap(), rewritten);
    assert!(!home.shows_the_secret());
}

#[test_case(Method::Plaintext)]
#[test_case(Method::Aes256Ctr)]
fn start_removes_the_copy_of_an_interrupted_rewrite(method: Method) {
    let home = Home::new();
    let mut config = home.config("a");
    config.data_encryption_method = method;
    home.write(&home.open(&config), "file");
    let before = home.image();

    fs::write(home.path("file.rewriting"), "half").unwrap();
    home.open(&config);

    assert_eq!(home.image(), before);
}

#[test]
fn start_rewrites_what_the_engines_keep_except_for_the_large_database() {
    let home = Home::new();
    let small_database = home.path("pd");
    fs::create_dir(&small_database).unwrap();

    let rewritten = [
        "pd/7.sst",
        "1.raftlog",
        "1.rewrite",
        "IDENTITY",
        "OPTIONS-5",
    ];
    let kept = ["7.sst", "8.blob", "9.log", "MANIFEST-4", "LIVE-LOG"];
    for name in rewritten.iter().chain(&kept) {
        fs::write(home.path(name), SECRET).unwrap();
    }
    let never_written = home.path("2.raftlog");
    fs::write(&never_written, [0; 100]).unwrap();

    let encryption = home.open(&home.config("a"));
    let rewrite = || encryption.rewrite_outdated(Some(&home.db())).unwrap();
    assert_eq!(rewrite(), rewritten.len());
    assert_eq!(rewrite(), 0);

    for name in rewritten {
        assert_ne!(fs::read(home.path(name)).unwrap(), SECRET, "{name}");
        assert_eq!(home.read(&encryption, name), SECRET, "{name}");
    }
    for name in kept {
        assert_eq!(fs::read(home.path(name)).unwrap(), SECRET, "{name}");
    }
    assert_eq!(fs::read(never_written).unwrap(), [0; 100]);

    encryption.rotate_data_key().unwrap();
    assert_eq!(rewrite(), rewritten.len());
}
