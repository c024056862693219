//! Encryption at rest in the combined test: the servers' keys rotate, and their files are searched
//! for written values.
//!
//! Every other seed encrypts. If it has an upgrade, its servers start plain and each turns
//! encryption on with its restart. The search also runs in plain seeds, where it must find a value.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use encryption::{Encryption, Layout, MasterKeyConfig};
use memchr::memmem;
use runtime::Clock;
use tokio::time::timeout;

use super::layout::VALUE_MARKER;
use super::world::World;
use crate::cluster::{CONFIG_FILE, Server};
use crate::page_cache::files_below;
use crate::polling::pause;

/// Short enough to meet the files of snapshots, imports and backups.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
const SEARCHES_PER_ROTATION: usize = 6;
const ROTATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The servers alternate between these master keys, and always have the other as their previous
/// one. So a server starts whichever rotations it has missed, and so does an old copy.
const MASTER_KEY_DIGITS: [&str; 2] = ["a", "b"];

/// The time of a file's last modification in seconds and nanoseconds, and its length.
type FileVersion = (i64, i64, u64);

/// What the search and the rotations need to know of a server.
struct Watched {
    home: PathBuf,
    data: PathBuf,
    status: SocketAddr,
}

pub(super) struct AtRest {
    /// The directory with the master keys.
    home: PathBuf,
    /// The configuration file without encryption.
    plain_config: String,
    /// Whether no file may show a value any more.
    is_sealed: AtomicBool,
    has_found_value: AtomicBool,
    searched_bytes: AtomicU64,
    master_key_rotations: AtomicU64,
}

impl AtRest {
    /// Writes the master keys to `home`.
    pub(super) fn new(home: &Path, plain_config: String) -> anyhow::Result<AtRest> {
        let at_rest = AtRest {
            home: home.to_owned(),
            plain_config,
            is_sealed: AtomicBool::new(false),
            has_found_value: AtomicBool::new(false),
            searched_bytes: AtomicU64::new(0),
            master_key_rotations: AtomicU64::new(0),
        };

        fs::create_dir_all(home)?;
        for (turn, digit) in MASTER_KEY_DIGITS.into_iter().enumerate() {
            fs::write(at_rest.master_key(turn), digit.repeat(64))?;
        }
        Ok(at_rest)
    }

    fn master_key(&self, turn: usize) -> PathBuf {
        let digit = MASTER_KEY_DIGITS[turn % MASTER_KEY_DIGITS.len()];
        self.home.join(format!("master-{digit}.key"))
    }

    /// Returns the configuration file of an encrypted server after `turn` rotations. Backups and
    /// logs stay plain, because the operations read their files.
    pub(super) fn config(&self, turn: usize) -> String {
        format!(
            "{}security.encryption.data-encryption-method = 'aes256-ctr'\n\
             security.encryption.allow-plaintext-backups = true\n\
             security.encryption.data-key-rotation-period = '2s'\n\
             security.encryption.master-key = {{ type = 'file', path = '{}' }}\n\
             security.encryption.previous-master-key = {{ type = 'file', path = '{}' }}\n",
            self.plain_config,
            self.master_key(turn).display(),
            self.master_key(turn + 1).display(),
        )
    }

    /// Replaces the configuration file in a server's `home`, which the server may be reading.
    pub(super) fn configure(&self, home: &Path, turn: usize) -> std::io::Result<()> {
        let staged = home.join("next-config.toml");

        fs::write(&staged, self.config(turn))?;
        fs::rename(staged, home.join(CONFIG_FILE))
    }

    /// From now on, a value in a file is a violation.
    pub(super) fn seal(&self) {
        self.is_sealed.store(true, Ordering::SeqCst);
    }

    /// Returns a reader of a server's files. It works on a copy of the data keys, so it changes
    /// nothing, and cannot read later files.
    pub(super) fn keys_of(&self, server: &Server) -> anyhow::Result<Encryption> {
        let original = Layout::below(&server.data_directory(), &[]);
        let copy = Layout::below(server.home(), &[]);

        let mut config = encryption::Config::default();
        if original.key_file.exists() {
            fs::copy(&original.key_file, &copy.key_file)?;
            config.master_key = MasterKeyConfig::File {
                path: self.master_key(0),
            };
            config.previous_master_key = MasterKeyConfig::File {
                path: self.master_key(1),
            };
        }
        Ok(Encryption::open(copy, &config, Clock::system())?)
    }

    /// Returns the work that searches and rotates until the world stops. It blocks its thread.
    pub(super) fn watcher(servers: &[Server]) -> impl AsyncFnOnce(&World) + use<> {
        let servers = Vec::from_iter(servers.iter().map(|server| Watched {
            home: server.home().to_owned(),
            data: server.data_directory(),
            status: server.status,
        }));

        async move |world| {
            if let Err(violation) = world.at_rest.watch(world, &servers).await {
                world.report_violation(format!("{violation:#}"));
            }
        }
    }

    async fn watch(&self, world: &World, servers: &[Watched]) -> anyhow::Result<()> {
        let mut clean_files = BTreeMap::new();
        let mut round = 0;

        while !world.is_stopping() {
            pause(SEARCH_INTERVAL).await;
            round += 1;

            let is_sealed = self.is_sealed.load(Ordering::SeqCst);
            if !is_sealed && self.has_found_value.load(Ordering::SeqCst) {
                continue;
            }

            for server in servers {
                if let Some(file) = self.search(&server.data, &mut clean_files) {
                    ensure!(!is_sealed, "{} shows a written value", file.display());
                    self.has_found_value.store(true, Ordering::SeqCst);
                }
            }

            if is_sealed && round % SEARCHES_PER_ROTATION == 0 {
                let rotation = round / SEARCHES_PER_ROTATION;
                let server = &servers[rotation % servers.len()];
                self.rotate(world, server, rotation / servers.len() + 1)
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns a file below `data` that shows a value. It skips those that were clean, and have
    /// not changed since.
    fn search(
        &self,
        data: &Path,
        clean_files: &mut BTreeMap<PathBuf, FileVersion>,
    ) -> Option<PathBuf> {
        // Files and directories come and go meanwhile.
        for path in files_below(data).unwrap_or_default() {
            let Ok(metadata) = path.metadata() else {
                continue;
            };
            let version = (metadata.mtime(), metadata.mtime_nsec(), metadata.len());
            if clean_files.get(&path) == Some(&version) {
                continue;
            }

            let bytes = fs::read(&path).unwrap_or_default();
            self.searched_bytes
                .fetch_add(bytes.len() as u64, Ordering::Relaxed);
            if memmem::find(&bytes, VALUE_MARKER).is_some() {
                return Some(path);
            }
            clean_files.insert(path, version);
        }
        None
    }

    /// A server that is down, slow or out of space misses the rotation.
    async fn rotate(&self, world: &World, server: &Watched, turn: usize) -> anyhow::Result<()> {
        self.configure(&server.home, turn)?;

        let admin = &world.tenants.admin;
        let rotation = admin.request(server.status, "POST", "/encryption/rotate", &[], b"");
        if let Ok(Ok(response)) = timeout(ROTATION_TIMEOUT, rotation).await
            && response.body.contains(r#""is-master-key-replaced":true"#)
        {
            self.master_key_rotations.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checks that the search could have found a value, and returns a line for the log.
    pub(super) fn conclude(&self) -> anyhow::Result<String> {
        if !self.is_sealed.load(Ordering::SeqCst) {
            let has_found_value = self.has_found_value.load(Ordering::SeqCst);
            ensure!(
                has_found_value,
                "the search has found no value in plain files"
            );
            return Ok("the search has found a value in the plain files".to_owned());
        }

        let searched_mib = self.searched_bytes.load(Ordering::Relaxed) >> 20;
        let rotations = self.master_key_rotations.load(Ordering::Relaxed);
        ensure!(searched_mib > 0, "the search has read no files");

        Ok(format!(
            "no value shows in {searched_mib} MiB of encrypted files, through {rotations} rotations \
             of a master key"
        ))
    }
}
