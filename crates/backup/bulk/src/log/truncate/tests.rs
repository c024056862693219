//! Truncations of a log that has a damaged or a missing base backup.

use external_storage::sha256;
use kvproto::brpb::{BackupMeta, File};
use log_format::objects::{Checkpoint, CheckpointForm};
use runtime::Rng;

use super::*;

const CLUSTER_ID: u64 = 7;
const STORE_ID: u64 = 4;

const START_TS: u64 = 10;
const OLD_BASE_TS: u64 = 20;
const NEW_BASE_TS: u64 = 30;
const CHECKPOINT_TS: TimeStamp = TimeStamp::new(40);

const SST_NAME: &str = "a.sst";
const SST_BYTES: &[u8] = b"intact";

/// Writes a base backup of one file, and returns its entry for the catalog.
fn write_base(storages: &Storages, log: &Location, ts: u64) -> Result<Base> {
    let path = format!("base/{ts}");
    let location = log.child(&path);
    location.create_directory()?;

    let mut file = File::default();
    file.set_name(SST_NAME.to_owned());
    file.set_size(SST_BYTES.len() as u64);
    file.set_sha256(sha256(SST_BYTES).to_vec());

    let mut meta = BackupMeta::default();
    meta.set_cluster_id(CLUSTER_ID);
    meta.set_is_raw_kv(true);
    meta.mut_files().push(file);

    let archive = Archive::open(storages, &location)?;
    archive.storage.write_all(SST_NAME, SST_BYTES)?;
    archive.write_meta(&meta, &Rng::from_seed(1))?;

    Ok(Base {
        path,
        settled_at: ts,
        ended_at: ts,
        preceding: ChainLengths::new(),
    })
}

/// Writes a log without flushes, and returns its old and its new base.
fn write_log(storages: &Storages, location: &Location) -> Result<(Base, Base)> {
    let archive = Archive::open(storages, location)?;
    let old_base = write_base(storages, location, OLD_BASE_TS)?;
    let new_base = write_base(storages, location, NEW_BASE_TS)?;

    let mut catalog = Catalog::new(CLUSTER_ID, START_TS);
    catalog.bases = vec![old_base.clone(), new_base.clone()];
    catalog.write(&archive)?;

    let checkpoint = Checkpoint {
        ts: CHECKPOINT_TS,
        last_flushes: Vec::new(),
    };
    checkpoint.write(&*archive.storage, STORE_ID, CheckpointForm::Checksummed)?;

    Ok((old_base, new_base))
}

#[test]
fn truncation_keeps_the_old_base_while_the_new_one_is_damaged() -> Result<()> {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::new(directory.path().to_str().unwrap());
    let monitor = Monitor::new();

    Storages::without_cluster(&monitor, |storages, _stop| {
        let archive = Archive::open(storages, &location)?;
        let (old_base, new_base) = write_log(storages, &location)?;
        let catalog = Catalog::read(&archive)?;

        let new_sst = format!("{}/{SST_NAME}", new_base.path);
        archive.storage.write_all(&new_sst, b"broken")?;

        let result = truncate_log(&location, CHECKPOINT_TS, &monitor);
        assert!(matches!(result, Err(Error::Damaged(_))), "{result:?}");
        assert_eq!(Catalog::read(&archive)?, catalog);
        crate::verify(&location.child(&old_base.path), &monitor)?;

        // The damage was the only obstacle: after a repair, the truncation deletes a base.
        archive.storage.write_all(&new_sst, SST_BYTES)?;
        assert_eq!(truncate_log(&location, CHECKPOINT_TS, &monitor)?.bases, 1);
        assert!(!directory.path().join(old_base.path).exists());
        Ok(())
    })
}

#[test]
fn truncation_drops_an_old_base_whose_directory_is_missing() -> Result<()> {
    let directory = tempfile::tempdir().unwrap();
    let location = Location::new(directory.path().to_str().unwrap());
    let monitor = Monitor::new();

    Storages::without_cluster(&monitor, |storages, _stop| {
        let (old_base, new_base) = write_log(storages, &location)?;
        std::fs::remove_dir_all(directory.path().join(old_base.path)).unwrap();

        assert_eq!(truncate_log(&location, CHECKPOINT_TS, &monitor)?.bases, 1);

        let archive = Archive::open(storages, &location)?;
        let catalog = Catalog::read(&archive)?.unwrap();
        assert_eq!(catalog.bases, [new_base]);
        Ok(())
    })
}
