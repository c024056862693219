//! The data keys of a directory in memory, and their rotation.
//!
//! Every change is written to the key file first. So no file can name a key that a crash loses.

use std::path::{Path, PathBuf};
use std::time::Duration;

use openssl::rand::{rand_bytes, rand_priv_bytes};
use runtime::Clock;

use crate::config::{Config, Method};
use crate::error::{Error, Result};
use crate::header::Header;
use crate::key_file::{self, DataKey, WrappedKeys};
use crate::keystream::{Keystream, cipher_of};
use crate::master_key::{self, Fingerprint, MasterKey};

pub(crate) struct KeyRing {
    key_file: PathBuf,
    clock: Clock,
    master_key: MasterKey,
    /// The last master key that this process has replaced.
    replaced_master_key: Option<Fingerprint>,
    /// Oldest first. Unless `method` is plaintext, the last one has it and encrypts new files.
    keys: Vec<DataKey>,
    method: Method,
    rotation_period: Duration,
    /// After a failed write, the key file may have the master key of that write.
    has_last_write_failed: bool,
}

impl KeyRing {
    /// Creates the key file, with a first key. `config` must have a cipher.
    pub(crate) fn create(
        key_file: &Path,
        master_key: MasterKey,
        config: &Config,
        clock: Clock,
    ) -> Result<KeyRing> {
        let mut ring = KeyRing::new(key_file, clock, master_key.clone(), Vec::new());
        ring.adopt(config, Some(master_key))?;
        Ok(ring)
    }

    /// Unwraps the keys with the `current` master key, or else with the previous one of `config`.
    /// It writes nothing, and new files are plain until [`KeyRing::adopt`].
    pub(crate) fn open(
        key_file: &Path,
        wrapped: &WrappedKeys,
        current: Option<MasterKey>,
        config: &Config,
        clock: &Clock,
    ) -> Result<KeyRing> {
        let open_with = |master_key: Option<MasterKey>| {
            let master_key = master_key?;
            let keys = wrapped.open(&master_key)?;
            Some(KeyRing::new(key_file, clock.clone(), master_key, keys))
        };

        // The previous key is loaded only if it is needed, so an operator may destroy it.
        let opened = match open_with(current) {
            Some(ring) => Some(ring),
            None => open_with(master_key::load(&config.previous_master_key)?),
        };

        opened.ok_or_else(|| Error::WrongMasterKey {
            key_file: key_file.to_owned(),
        })
    }

    fn new(key_file: &Path, clock: Clock, master_key: MasterKey, keys: Vec<DataKey>) -> KeyRing {
        KeyRing {
            key_file: key_file.to_owned(),
            clock,
            master_key,
            replaced_master_key: None,
            keys,
            method: Method::Plaintext,
            rotation_period: Duration::MAX,
            has_last_write_failed: false,
        }
    }

    /// Switches to `config`, whose master key is `configured`. After an error the keys stay.
    pub(crate) fn adopt(&mut self, config: &Config, configured: Option<MasterKey>) -> Result<()> {
        let master_key = match configured {
            Some(master_key) => master_key,
            None if config.is_enabled() => return Err(Error::cipher_without_master_key()),
            // TiKV turns encryption off by moving the master key to `previous-master-key`, and then
            // stores the data keys unwrapped. Here they stay wrapped.
            None => self.master_key.clone(),
        };

        let method = config.data_encryption_method;
        let has_key_of_method = self.keys.last().is_some_and(|key| key.method == method);
        let is_new_cipher = config.is_enabled() && !has_key_of_method;

        // The old master key may have leaked with a copy of the key file, so new files get a data
        // key that it has never wrapped.
        let is_new_master_key = master_key != self.master_key;

        if is_new_cipher || is_new_master_key || self.has_last_write_failed {
            self.add_key(method, master_key)?;
        }

        self.method = method;
        self.rotation_period = config.data_key_rotation_period.into();
        Ok(())
    }

    pub(crate) fn is_wrapped_by(&self, master_key: &MasterKey) -> bool {
        self.master_key == *master_key
    }

    pub(crate) fn master_key(&self) -> Fingerprint {
        self.master_key.fingerprint()
    }

    pub(crate) fn replaced_master_key(&self) -> Option<Fingerprint> {
        self.replaced_master_key
    }

    /// Gives new files a new key.
    pub(crate) fn rotate(&mut self) -> Result<()> {
        self.add_key(self.method, self.master_key.clone())
    }

    /// Wraps all keys and a new one with `master_key`.
    fn add_key(&mut self, method: Method, master_key: MasterKey) -> Result<()> {
        let key = DataKey {
            id: u64::from_be_bytes(random()?),
            method,
            secret: new_secret(method)?,
            created_at_ms: self.clock.unix_millis(),
        };

        // A plaintext entry has no secret. It ensures that no earlier key becomes current again.
        let mut keys = self.keys.clone();
        keys.push(key);

        let written = key_file::write(&self.key_file, &keys, &master_key);
        self.has_last_write_failed = written.is_err();
        written?;

        if master_key != self.master_key {
            self.replaced_master_key = Some(self.master_key.fingerprint());
        }
        self.keys = keys;
        self.master_key = master_key;
        Ok(())
    }

    /// Returns the key of new files, or `None` if they are plain.
    fn current(&self) -> Option<&DataKey> {
        match self.method {
            Method::Plaintext => None,
            _ => self.keys.last(),
        }
    }

    pub(crate) fn current_key_id(&self) -> Option<u64> {
        self.current().map(|key| key.id)
    }

    fn rotate_if_due(&mut self) {
        let Some(key) = self.current() else {
            return;
        };

        // A key from the future of a corrected clock must not live until then.
        let age_ms = self.clock.unix_millis().abs_diff(key.created_at_ms);
        if Duration::from_millis(age_ms) < self.rotation_period {
            return;
        }

        // On a full disk, the new file may be the compaction that frees space.
        if let Err(error) = self.rotate() {
            tracing::warn!(%error, "failed to rotate the data key; the old one stays in use");
        }
    }

    /// Returns the header of a new file, or `None` if it is plain.
    pub(crate) fn new_header(&mut self) -> Result<Option<Header>> {
        self.rotate_if_due();

        let Some(key_id) = self.current_key_id() else {
            return Ok(None);
        };
        let iv = u128::from_be_bytes(random()?);
        Ok(Some(Header { key_id, iv }))
    }

    /// Returns `None` if the ring lacks the key.
    pub(crate) fn keystream(&self, header: Header) -> Option<Keystream> {
        let key = self.keys.iter().rfind(|key| key.id == header.key_id)?;

        let cipher = cipher_of(key.method)?;
        Some(Keystream::new(cipher, key.secret.clone(), header.iv))
    }
}

fn random<const BYTES: usize>() -> Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    rand_bytes(&mut bytes)?;
    Ok(bytes)
}

fn new_secret(method: Method) -> Result<Vec<u8>> {
    let length = cipher_of(method).map_or(0, |cipher| cipher.key_length());

    let mut secret = vec![0; length];
    rand_priv_bytes(&mut secret)?;
    Ok(secret)
}
