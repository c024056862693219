//! Every kind of file of a used database, with every damage.
//!
//! The engine must either fail to open and change no byte, or return only right answers and
//! errors. After an error it must list a corrupt file with that key, so that its store heals.
//!
//! The files come from a listing of the directory, so a new kind of file joins by itself.

mod used_database;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use data_files::DataFiles;
use engine_rocks::RocksEngine;
use engine_traits::{
    Cf, EngineIterator as _, IterOptions, Iterable as _, KvEngine as _, Peekable as _,
};
use test_case::test_matrix;
use test_tools::damage::{Damage, OffsetCounts, files_by_kind};
use test_tools::tier;

use self::used_database::{CFS, UsedDatabase};
use crate::bad_sector::BadSector;
use crate::encrypted::data_keys;
use crate::fixture::{Directories, contents, copy_directory, files};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Files {
    Plain,
    Encrypted,
}

#[derive(Clone, Copy)]
enum Moment {
    BeforeOpen,
    WhileOpen,
}

#[test_matrix([Files::Plain, Files::Encrypted], [Moment::BeforeOpen, Moment::WhileOpen])]
fn damage_is_rejected_or_reported(kind: Files, moment: Moment) {
    let directories = Directories::new();
    let data_files = match kind {
        Files::Plain => DataFiles::plain(),
        Files::Encrypted => data_keys(directories.root()),
    };
    let used = UsedDatabase::build(&directories, data_files);
    let scratch = directories.fresh();

    // The intact copy opens, so each rejection below is due to its damage.
    copy_directory(&used.path, &scratch);
    let engine = used.open(&scratch).unwrap();
    for cf in CFS {
        assert_eq!(scan(&engine, cf).unwrap(), used.rows);
    }

    let mut targets = files(&used.path, "");
    if let Moment::WhileOpen = moment {
        // The open replaces some files, and rewrites others.
        targets.retain(|file| fs::read(file).ok() == fs::read(moved(file, &scratch)).ok());
    }
    drop(engine);

    let counts = OffsetCounts {
        flips: tier::sample(1, 60),
        others: tier::sample(1, 5),
    };

    let mut failures = Vec::new();
    for original in sample_of_each_kind(targets) {
        let older_copies = used.older_copies.iter().map(|copy| moved(&original, copy));

        for damage in Damage::all_of(&original, &Vec::from_iter(older_copies), counts) {
            copy_directory(&used.path, &scratch);
            let file = moved(&original, &scratch);

            let outcome = match moment {
                Moment::BeforeOpen => damage_and_open(&used, &file, &damage),
                Moment::WhileOpen => open_and_damage(&used, &file, &damage),
            };
            if let Err(failure) = outcome {
                let name = file.file_name().unwrap().display();
                failures.push(format!("{name}, {damage:?}: {failure}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn moved(file: &Path, directory: &Path) -> PathBuf {
    directory.join(file.file_name().unwrap())
}

/// Returns the newest file of each kind, and in a full run also the oldest ones.
fn sample_of_each_kind(sorted_files: Vec<PathBuf>) -> Vec<PathBuf> {
    let mut sample = Vec::new();
    for mut files in files_by_kind(sorted_files).into_values() {
        sample.extend(files.pop());
        sample.extend(files.into_iter().take(tier::sample(0, 2)));
    }
    sample
}

/// A bad sector lasts until the result is dropped.
fn apply(damage: &Damage, file: &Path) -> Option<BadSector> {
    Some(BadSector::lasting(file, damage.apply(file)?))
}

fn damage_and_open(used: &UsedDatabase, file: &Path, damage: &Damage) -> Result<(), String> {
    let directory = file.parent().unwrap();
    let _bad_sector = apply(damage, file);
    let before = contents(directory);

    match used.open(directory) {
        Ok(engine) => check_reads(used, &engine),
        Err(_) if contents(directory) == before => Ok(()),
        Err(error) => Err(format!("the open changed files, and then failed: {error}")),
    }
}

fn open_and_damage(used: &UsedDatabase, file: &Path, damage: &Damage) -> Result<(), String> {
    let engine = used.open(file.parent().unwrap()).unwrap();
    let _bad_sector = apply(damage, file);

    check_reads(used, &engine)
}

fn check_reads(used: &UsedDatabase, engine: &RocksEngine) -> Result<(), String> {
    for cf in CFS {
        let is_reported = |key: &Vec<u8>| {
            let mut corrupt_files = engine.corrupt_files().into_iter();
            corrupt_files.any(|file| file.cf == cf && file.range.contains(key))
        };

        for (key, value) in &used.rows {
            match engine.get(cf, key) {
                Ok(found) if found.as_ref() == Some(value) => {}
                Ok(_) => return Err(format!("wrong answer for \"{}\"", key.escape_ascii())),
                Err(_) if is_reported(key) => {}
                Err(error) => return Err(format!("no file is reported for a get: {error}")),
            }
        }

        match scan(engine, cf) {
            Ok(rows) if rows == used.rows => {}
            Ok(_) => return Err(format!("wrong scan of {cf}")),
            Err(_) if used.rows.keys().any(is_reported) => {}
            Err(error) => return Err(format!("no file is reported for a scan: {error}")),
        }
    }
    Ok(())
}

fn scan(engine: &RocksEngine, cf: Cf) -> engine_traits::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut rows = BTreeMap::new();
    let mut entries = engine.iter(cf, IterOptions::default())?;

    entries.seek_to_first()?;
    while entries.valid() {
        rows.insert(entries.key().to_vec(), entries.value().to_vec());
        entries.next()?;
    }
    Ok(rows)
}
