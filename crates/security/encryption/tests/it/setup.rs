//! A data directory with master keys beside it, and a wall clock that tests set.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use encryption::{Config, Encryption, Layout, MasterKeyConfig, Method, Result};
use runtime::Clock;
use tempfile::TempDir;

pub(crate) const SECRET: &[u8] = b"a value that a client has written";

pub(crate) struct Home {
    directory: TempDir,
    unix_nanos: Arc<AtomicU64>,
}

impl Home {
    pub(crate) fn new() -> Home {
        let home = Home {
            directory: TempDir::new().unwrap(),
            unix_nanos: Arc::default(),
        };

        fs::create_dir_all(home.db()).unwrap();
        home
    }

    pub(crate) fn beside(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.beside("data")
    }

    pub(crate) fn key_file(&self) -> PathBuf {
        self.root().join("KEYS")
    }

    /// Returns the subdirectory with the files of the tests.
    pub(crate) fn db(&self) -> PathBuf {
        self.root().join("db")
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.db().join(name)
    }

    pub(crate) fn set_time(&self, since_epoch: Duration) {
        let nanos = since_epoch.as_nanos().try_into().unwrap();
        self.unix_nanos.store(nanos, Ordering::Relaxed);
    }

    /// Writes the master key that consists of `digit`.
    pub(crate) fn master_key(&self, digit: &str) -> MasterKeyConfig {
        let path = self.beside(digit);
        fs::write(&path, digit.repeat(64)).unwrap();

        MasterKeyConfig::File { path }
    }

    /// Returns settings with a cipher and the master key of `digit`.
    pub(crate) fn config(&self, digit: &str) -> Config {
        let mut config = Config::default();
        config.data_encryption_method = Method::Aes256Ctr;
        config.master_key = self.master_key(digit);
        config
    }

    pub(crate) fn try_open(&self, config: &Config) -> Result<Encryption> {
        let unix_nanos = self.unix_nanos.clone();
        let clock = Clock::system().with_wall_time(move || unix_nanos.load(Ordering::Relaxed));

        let layout = Layout {
            key_file: self.key_file(),
            directories: vec![self.db()],
        };
        Encryption::open(layout, config, clock)
    }

    pub(crate) fn open(&self, config: &Config) -> Encryption {
        self.try_open(config).unwrap()
    }

    /// Creates a file with [`SECRET`].
    pub(crate) fn write(&self, encryption: &Encryption, name: &str) {
        let mut file = encryption.create_file(&self.path(name)).unwrap();
        file.write_all(SECRET).unwrap();
    }

    pub(crate) fn read(&self, encryption: &Encryption, name: &str) -> Vec<u8> {
        let mut file = encryption.open_file(&self.path(name)).unwrap();

        let mut content = Vec::new();
        file.read_to_end(&mut content).unwrap();
        content
    }

    /// Returns all files of the data directory, as they are on disk.
    pub(crate) fn image(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let listings = [self.root(), self.db()].map(|directory| fs::read_dir(directory).unwrap());
        let entries = listings.into_iter().flatten();

        let paths = entries.map(|entry| entry.unwrap().path());
        let files = paths.filter(|path| path.is_file());
        files
            .map(|path| (path.clone(), fs::read(path).unwrap()))
            .collect()
    }

    pub(crate) fn shows_the_secret(&self) -> bool {
        let shows = |bytes: &Vec<u8>| bytes.windows(SECRET.len()).any(|window| window == SECRET);

        self.image().values().any(shows)
    }
}
