//! Converts the keys at which a client wants a region split. A split key has the size limit of a
//! key that is written.

use api_version::KvFormat;
use kv::Engine;
use lock_manager::LockManager;
use txn_types::Key;

use crate::{Result, Storage};

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the region boundary at a transactional key.
    ///
    /// # Errors
    /// [`KeyTooLarge`](crate::Error::KeyTooLarge) beyond `max-key-size`.
    pub fn txn_split_key(&self, key: &[u8]) -> Result<Key> {
        let key = Key::from_raw(key);

        self.limits.check_key(&key)?;
        Ok(key)
    }

    /// Returns the region boundary at a raw key.
    ///
    /// # Errors
    /// [`KeyTooLarge`](crate::Error::KeyTooLarge) beyond `max-key-size`.
    pub fn raw_split_key(&self, key: &[u8]) -> Result<Key> {
        self.limits.check_raw_key(key)?;

        Ok(F::encode_raw_key(key, None))
    }
}
