//! Encryption at rest for a node's data directory: the start, the rotation of keys, and the status.
//!
//! At the start, in this order:
//!
//! 1. The master key is checked. A wrong or missing one changes nothing.
//! 2. The format of the directory is raised, so that no earlier version opens it.
//! 3. The Raft logs and PD's data are verified. A file with a damaged header can pass for a plain
//!    one, and must not be encrypted again.
//! 4. Those and the staged SSTs are rewritten unless they have the current key. Only then does any
//!    engine open the directory.
//!
//! The SSTs and blob files of the store are left to compactions.

use std::sync::Arc;
use std::time::Duration;

use cluster_control::store_warnings::EncryptionStatus;
use data_files::DataFiles;
use encryption::{Encryption, Fingerprint, Layout, MasterKeyChange};
use node_config::{Config, ConfigController, Problem, encryption_problems};
use parking_lot::Mutex;
use runtime::{Clock, Elapsed, Shutdown, Timer};

use crate::directory::DataDir;
use crate::{Error, Result, format_mark};

/// The subdirectories with keys or values.
const SUBDIRECTORIES: [&str; 7] = ["db", "import", "moving", "pd", "pd-member", "raft", "snap"];

/// A measurement opens every file.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);

/// The outcome of [`DataEncryption::rotate`].
pub struct Rotation {
    /// Whether this rotation has replaced the master key.
    pub change: MasterKeyChange,
    /// The master key that wraps the data keys now.
    pub master_key: Fingerprint,
    /// The master key that an earlier or this rotation has replaced, if it is known.
    pub retired_master_key: Option<Fingerprint>,
}

/// The keys of a directory that is or was encrypted.
pub struct DataEncryption {
    keys: Encryption,
    /// The last measurement.
    status: Mutex<EncryptionStatus>,
    /// Held during a rotation, so that the key file and the reported configuration agree.
    rotation: Mutex<()>,
}

impl DataEncryption {
    /// Returns whether this start turns encryption on in a directory that has plain data.
    pub fn is_turned_on(data_dir: &DataDir, config: &Config) -> bool {
        let path = data_dir.path();

        config.security.encryption.is_enabled()
            && data_dir.kv().exists()
            && !Layout::below(path, &SUBDIRECTORIES).key_file.exists()
            && format_mark::allows_encryption(path) == Ok(false)
    }

    /// Returns `None` if no file is encrypted and none will be.
    pub fn open(
        data_dir: &DataDir,
        config: &Config,
        clock: Clock,
    ) -> Result<Option<Arc<DataEncryption>>> {
        let path = data_dir.path();
        let rejected = |reason: String| Error::Unusable {
            path: path.to_owned(),
            reason,
        };
        let failed = |error: encryption::Error| rejected(error.to_string());

        let settings = &config.security.encryption;
        let layout = Layout::below(path, &SUBDIRECTORIES);
        let was_used =
            layout.key_file.exists() || format_mark::allows_encryption(path).map_err(rejected)?;
        if !settings.is_enabled() && !was_used {
            return Ok(None);
        }

        let keys = Encryption::open(layout, settings, clock).map_err(failed)?;
        if keys.data_files().encryptor().is_none() {
            return Ok(None);
        }
        format_mark::raise_for_encryption(path).map_err(rejected)?;

        let method = settings.data_encryption_method.name();
        tracing::info!(method, "opened the data keys");

        let status = EncryptionStatus {
            is_enabled: keys.is_enabled(),
            ..EncryptionStatus::default()
        };
        let encryption = DataEncryption {
            keys,
            status: Mutex::new(status),
            rotation: Mutex::new(()),
        };
        Ok(Some(Arc::new(encryption)))
    }

    /// Returns the way to open the directory's files with these keys.
    pub fn data_files(&self) -> DataFiles {
        self.keys.data_files()
    }

    /// Brings the small files under the current key. No engine may be open.
    pub fn rewrite_outdated(&self, data_dir: &DataDir) -> Result<()> {
        let rewritten = self.keys.rewrite_outdated(Some(&data_dir.kv()));
        let rewritten_files = rewritten.map_err(|error| Error::Unusable {
            path: data_dir.path().to_owned(),
            reason: error.to_string(),
        })?;

        tracing::info!(rewritten_files, "checked the data key of each file");
        Ok(())
    }

    /// Returns the master key that wraps the data keys.
    pub fn master_key(&self) -> Fingerprint {
        self.keys.master_key().expect("the directory has keys")
    }

    /// Returns the last measurement.
    pub fn status(&self) -> EncryptionStatus {
        *self.status.lock()
    }

    /// Reads the header of every file, and blocks meanwhile.
    pub fn measure(&self) -> encryption::Result<EncryptionStatus> {
        let usage = self.keys.usage()?;

        let status = EncryptionStatus {
            is_enabled: self.keys.is_enabled(),
            plain_bytes: usage.plain_bytes,
            current_key_bytes: usage.current_key_bytes,
            old_key_bytes: usage.old_key_bytes,
        };
        *self.status.lock() = status;
        Ok(status)
    }

    /// Keeps the status fresh until `stop`, on a thread that may block.
    pub async fn measure_until(self: Arc<Self>, timer: Timer, stop: Shutdown) {
        loop {
            if let Err(error) = self.measure() {
                tracing::warn!(%error, "failed to measure the encrypted data");
            }
            if timer.timeout(MEASURE_INTERVAL, stop.wait()).await != Err(Elapsed) {
                return;
            }
        }
    }

    /// Gives new files a new data key, and wraps all data keys with the master key that the
    /// configuration file names now. It blocks for as long as a key program runs.
    pub fn rotate(&self, controller: &ConfigController) -> Result<Rotation> {
        let _rotation = self.rotation.lock();

        let config = controller
            .read_file()?
            .unwrap_or_else(|| controller.config());
        let mut settings = config.security.encryption;
        let mut problems = encryption_problems(&settings);

        // The WAL and the Raft log would go on appending to their files as they are.
        if settings.is_enabled() != self.keys.is_enabled() {
            problems.push(Problem::new(
                "security.encryption.data-encryption-method",
                settings.data_encryption_method.name(),
                "encryption is turned on and off by a restart",
            ));
        }
        if !problems.is_empty() {
            return Err(node_config::Error::Invalid(problems).into());
        }

        let failed = |error: encryption::Error| Error::KeyRotation(error.to_string());
        let change = self.keys.reconfigure(&settings).map_err(failed)?;
        let retired_master_key = self.keys.retired_master_key(&settings);

        // Only a restart applies the choices of plain text.
        let running = controller.config().security.encryption;
        settings.allow_plaintext_data = running.allow_plaintext_data;
        settings.allow_plaintext_backups = running.allow_plaintext_backups;
        controller.record_encryption(settings);

        // A new master key has come with a new data key.
        if change == MasterKeyChange::Kept {
            self.keys.rotate_data_key().map_err(failed)?;
        }
        tracing::info!(master_key = ?change, "rotated the encryption keys");

        Ok(Rotation {
            change,
            master_key: self.master_key(),
            retired_master_key,
        })
    }
}
