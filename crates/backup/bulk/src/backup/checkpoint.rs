//! The checkpoint in the destination of an unfinished backup: its metadata, and the parts so far.

use cluster_control::extension::Extension;
use external_storage::ExternalStorage;
use kvproto::brpb::BackupMeta;
use runtime::Runtime;
use serde::{Deserialize, Serialize};

use super::parts::CopiedParts;
use crate::Result;
use crate::archive::Archive;
use crate::barrier::RESUME_TIME;

pub(crate) const CHECKPOINT: &str = "backup.checkpoint";

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Saved {
    unix_ms: u64,
    dropped_files: Vec<String>,
}

impl Extension for Saved {
    type Of = BackupMeta;
}

pub(super) struct Checkpoint {
    /// Without files and segments.
    pub(super) meta: BackupMeta,
    pub(super) parts: CopiedParts,
    /// The names of the files of parts that were given up.
    pub(super) dropped_files: Vec<String>,
    saved_at_ms: u64,
}

impl Checkpoint {
    pub(super) fn read(archive: &Archive) -> Result<Option<Checkpoint>> {
        let Some(bytes) = archive.storage.read_all(CHECKPOINT)? else {
            return Ok(None);
        };

        Ok(Some(Checkpoint::of(archive.unseal(&bytes)?)))
    }

    fn of(mut meta: BackupMeta) -> Checkpoint {
        let saved = Saved::of(&meta).unwrap_or_default();
        let parts = CopiedParts::from_checkpoint(meta.take_ranges().into_vec());
        meta.unknown_fields = protobuf::UnknownFields::new();

        Checkpoint {
            meta,
            parts,
            dropped_files: saved.dropped_files,
            saved_at_ms: saved.unix_ms,
        }
    }

    /// Returns whether the backup may go on from here. Later, its GC barrier has expired, and its
    /// raw parts would be far older than the rest. A checkpoint from the future has an unknown age.
    pub(super) fn is_recent(&self, now_ms: u64) -> bool {
        u128::from(now_ms.abs_diff(self.saved_at_ms)) < RESUME_TIME.as_millis()
    }

    /// Returns the message of a checkpoint.
    pub(super) fn encode(
        meta: &BackupMeta,
        parts: &CopiedParts,
        dropped_files: Vec<String>,
        now_ms: u64,
    ) -> BackupMeta {
        let mut checkpoint = meta.clone();
        checkpoint.set_ranges(parts.to_checkpoint().into());

        let saved = Saved {
            unix_ms: now_ms,
            dropped_files,
        };
        saved.attach(&mut checkpoint);
        checkpoint
    }

    pub(super) fn write(
        archive: &Archive,
        storage: &dyn ExternalStorage,
        checkpoint: &BackupMeta,
        runtime: &Runtime,
    ) -> Result<()> {
        let bytes = archive.seal(checkpoint, &runtime.rng)?;
        Ok(storage.write_all(CHECKPOINT, &bytes)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_serves_for_an_hour_and_one_of_an_earlier_version_never() {
        const SAVED_AT_MS: u64 = 1_700_000_000_000;
        const MINUTE_MS: u64 = 60_000;

        let meta = BackupMeta::default();
        let checkpoint = Checkpoint::of(Checkpoint::encode(
            &meta,
            &CopiedParts::default(),
            Vec::new(),
            SAVED_AT_MS,
        ));

        assert_eq!(checkpoint.meta, meta);
        assert!(checkpoint.is_recent(SAVED_AT_MS + 59 * MINUTE_MS));
        assert!(!checkpoint.is_recent(SAVED_AT_MS + 61 * MINUTE_MS));
        assert!(!checkpoint.is_recent(SAVED_AT_MS - 61 * MINUTE_MS));
        assert!(!Checkpoint::of(meta).is_recent(SAVED_AT_MS));
    }
}
