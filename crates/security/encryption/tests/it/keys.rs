//! Starts with right and wrong keys, rotations, and turning encryption off.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use encryption::{Config, Encryption, Error, Method};

use crate::setup::{Home, SECRET};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns a directory with one file under the master key `a`.
fn encrypted_home() -> Home {
    let home = Home::new();
    home.write(&home.open(&home.config("a")), "file");
    home
}

/// Returns the error of a start, which must have changed no file.
#[track_caller]
fn failure_of_start(home: &Home, config: &Config) -> Error {
    let before = home.image();
    let error = home.try_open(config).unwrap_err();

    assert_eq!(home.image(), before, "{error}");
    error
}

fn has_rotated(encryption: &Encryption) -> bool {
    encryption.usage().unwrap().old_key_bytes > 0
}

#[test]
fn wrong_master_key_stops_the_start() {
    let home = encrypted_home();
    let mut both_wrong = home.config("b");
    both_wrong.previous_master_key = home.master_key("c");

    for config in [home.config("b"), both_wrong] {
        let error = failure_of_start(&home, &config);
        assert!(matches!(error, Error::WrongMasterKey { .. }), "{error}");
    }
}

#[test]
fn missing_master_key_stops_the_start() {
    let home = encrypted_home();

    let error = failure_of_start(&home, &Config::default());
    assert!(matches!(error, Error::NoMasterKey { .. }), "{error}");

    let config = home.config("a");
    fs::remove_file(home.beside("a")).unwrap();

    let error = failure_of_start(&home, &config);
    assert!(
        matches!(error, Error::MasterKeyUnavailable { .. }),
        "{error}"
    );
}

#[test]
fn cipher_without_a_master_key_stops_the_start() {
    let home = Home::new();
    let mut config = Config::default();
    config.data_encryption_method = Method::Aes128Ctr;

    let error = failure_of_start(&home, &config);

    assert!(matches!(error, Error::NoMasterKey { .. }), "{error}");
}

#[test]
fn lost_key_file_stops_the_start_also_if_the_files_are_on_another_disk() {
    let home = encrypted_home();
    fs::remove_file(home.key_file()).unwrap();
    fs::rename(home.db(), home.beside("disk")).unwrap();
    symlink(home.beside("disk"), home.db()).unwrap();

    for config in [home.config("a"), Config::default()] {
        let error = failure_of_start(&home, &config);
        assert!(matches!(error, Error::LostDataKey { .. }), "{error}");
    }
}

#[test]
fn keys_are_not_retired_while_a_linked_disk_is_missing() {
    let home = encrypted_home();
    fs::remove_dir_all(home.db()).unwrap();
    symlink(home.beside("disk"), home.db()).unwrap();

    home.try_open(&Config::default()).unwrap_err();

    assert!(home.key_file().exists());
}

#[test]
fn return_to_the_old_master_key_after_a_failed_rotation_rewrites_the_key_file() {
    let home = encrypted_home();
    let encryption = home.open(&home.config("a"));

    let obstacle = home.key_file().with_extension("rewriting");
    fs::create_dir(&obstacle).unwrap();
    encryption.reconfigure(&home.config("b")).unwrap_err();
    fs::remove_dir(obstacle).unwrap();

    // This leaves the file as a write does that fails only at the sync of its directory.
    let other_handle = home.open(&home.config("a"));
    other_handle.reconfigure(&home.config("b")).unwrap();

    encryption.reconfigure(&home.config("a")).unwrap();

    assert_eq!(home.read(&home.open(&home.config("a")), "file"), SECRET);
}

#[test]
fn old_copy_of_the_key_file_stops_the_start() {
    let home = encrypted_home();
    let key_file = home.key_file();
    let old_copy = fs::read(&key_file).unwrap();

    let encryption = home.open(&home.config("a"));
    encryption.rotate_data_key().unwrap();
    home.write(&encryption, "newer");
    fs::write(&key_file, old_copy).unwrap();

    let error = failure_of_start(&home, &home.config("a"));

    assert!(matches!(error, Error::LostDataKey { .. }), "{error}");
}

#[test]
fn damaged_key_file_is_not_taken_for_a_wrong_master_key() {
    let home = encrypted_home();
    let config = home.config("a");
    let key_file = home.key_file();
    let intact = fs::read(&key_file).unwrap();

    for offset in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[offset] ^= 1;

        for damaged in [&flipped, &intact[..offset]] {
            fs::write(&key_file, damaged).unwrap();

            let error = failure_of_start(&home, &config);
            assert!(matches!(error, Error::Corrupt { .. }), "{offset}: {error}");
        }
    }
}

#[test]
fn new_master_key_replaces_the_previous_one_at_a_start() {
    let home = encrypted_home();
    let mut config = home.config("b");
    config.previous_master_key = home.master_key("a");

    assert!(has_rotated(&home.open(&config)));

    // The configuration may go on naming a key that the operator has destroyed.
    fs::remove_file(home.beside("a")).unwrap();
    assert_eq!(home.read(&home.open(&config), "file"), SECRET);

    let error = failure_of_start(&home, &home.config("a"));
    assert!(matches!(error, Error::WrongMasterKey { .. }), "{error}");
}

#[test]
fn master_key_rotates_online() {
    let home = encrypted_home();
    let encryption = home.open(&home.config("a"));

    encryption.reconfigure(&home.config("a")).unwrap();
    assert!(!has_rotated(&encryption));

    encryption.reconfigure(&home.config("b")).unwrap();
    assert!(has_rotated(&encryption));
    home.write(&encryption, "newer");

    let restarted = home.open(&home.config("b"));
    assert_eq!(home.read(&restarted, "file"), SECRET);
    assert_eq!(home.read(&restarted, "newer"), SECRET);
}

#[test]
fn key_of_an_old_master_key_is_not_used_again_after_a_plain_period() {
    let home = encrypted_home();
    let mut plain = home.config("b");
    plain.data_encryption_method = Method::Plaintext;
    plain.allow_plaintext_data = true;
    plain.previous_master_key = home.master_key("a");

    home.open(&plain);

    assert!(has_rotated(&home.open(&home.config("b"))));
}

#[test]
fn configuration_that_has_lost_its_cipher_decrypts_nothing() {
    let home = encrypted_home();
    let mut config = home.config("a");
    config.data_encryption_method = Method::Plaintext;

    let error = failure_of_start(&home, &config);
    assert!(matches!(error, Error::NoCipher { .. }), "{error}");
}

#[test]
fn fingerprints_name_the_master_key_and_the_one_that_it_has_replaced() {
    let home = encrypted_home();
    let encryption = home.open(&home.config("a"));
    let old = encryption.master_key();
    assert_eq!(encryption.retired_master_key(&home.config("a")), None);

    // The fingerprint depends only on the key, so that stores can be compared.
    let other_home = Home::new();
    assert_eq!(other_home.open(&other_home.config("a")).master_key(), old);

    let mut config = home.config("b");
    encryption.reconfigure(&config).unwrap();
    assert_ne!(encryption.master_key(), old);
    assert_eq!(encryption.retired_master_key(&config), old);

    // After a restart only the configuration knows the old key.
    config.previous_master_key = home.master_key("a");
    assert_eq!(home.open(&config).retired_master_key(&config), old);
}

#[test]
fn data_key_rotates_at_the_end_of_its_period_across_restarts() {
    let home = encrypted_home();

    for (day, is_due) in [(6, false), (7, true)] {
        home.set_time(day * DAY);
        let encryption = home.open(&home.config("a"));
        home.write(&encryption, "newer");

        assert_eq!(has_rotated(&encryption), is_due, "day {day}");
    }
}

#[test]
fn key_that_cannot_be_stored_is_never_used() {
    let home = encrypted_home();
    let encryption = home.open(&home.config("a"));

    // A directory in the place of the staged key file fails every write of it.
    let obstacle = home.key_file().with_extension("rewriting");
    fs::create_dir(&obstacle).unwrap();

    assert!(encryption.rotate_data_key().is_err());
    assert!(encryption.reconfigure(&home.config("b")).is_err());

    home.set_time(7 * DAY);
    home.write(&encryption, "newer");

    fs::remove_dir(obstacle).unwrap();
    assert_eq!(home.read(&home.open(&home.config("a")), "newer"), SECRET);
}

#[test]
fn directory_needs_no_master_key_once_it_is_rewritten_in_plaintext() {
    let home = encrypted_home();
    let mut turned_off = Config::default();
    turned_off.previous_master_key = home.master_key("a");
    turned_off.allow_plaintext_data = true;

    let encryption = home.open(&turned_off);
    assert_eq!(home.read(&encryption, "file"), SECRET);

    // The data keys have stayed wrapped.
    let error = failure_of_start(&home, &home.config("b"));
    assert!(matches!(error, Error::WrongMasterKey { .. }), "{error}");

    encryption.rewrite_file(&home.path("file")).unwrap();
    home.open(&Config::default());
    assert_eq!(fs::read(home.path("file")).unwrap(), SECRET);

    // The old master key is not needed to turn encryption on again.
    assert_eq!(home.read(&home.open(&home.config("b")), "file"), SECRET);
}

#[test]
fn request_without_an_effect_is_an_error() {
    let home = Home::new();
    let encryption = home.open(&Config::default());

    let enabled = encryption.reconfigure(&home.config("a"));
    let rotated = encryption.rotate_data_key();

    assert!(matches!(enabled, Err(Error::NeedsRestart)));
    assert!(matches!(rotated, Err(Error::NotEnabled)));
    assert!(home.image().is_empty());
}
