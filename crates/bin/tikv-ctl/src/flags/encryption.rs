//! The command line of `encryption`.

use std::path::PathBuf;

use clap::Subcommand;

pub(super) const ENCRYPTION_EXAMPLES: &str = "Examples:
  tikv-ctl encryption create-key master.key   a new master key for [security.encryption]
  tikv-ctl encryption status                  the encrypted bytes and master key of each store
  tikv-ctl encryption rewrite                 after encryption was turned on or off
  tikv-ctl encryption rotate                  new data keys, and the configured master key";

/// The subcommands of `encryption`.
#[derive(Debug, Subcommand)]
pub(crate) enum EncryptionOp {
    /// Write a new master key to a file that only its owner can read
    ///
    /// This command needs no cluster, and never overwrites a file.
    CreateKey {
        /// The file, which belongs on another disk than the data
        file: PathBuf,
    },
    /// Show the plain and the encrypted bytes of each store, and its master key's fingerprint
    ///
    /// A further line for each `pd-server` shows whether it encrypts.
    Status,
    /// Give each store a new data key, and the master key that its configuration file names now
    ///
    /// Existing files keep their data keys. The command fails if a store keeps a master key that
    /// the others replace or have replaced.
    Rotate,
    /// Rewrite the data of each store under its current data key, or decrypt it
    ///
    /// This compacts all data, on one store at a time. It fails if plain data remains although
    /// encryption is on, or the reverse. It also fails while a `pd-server` of an encrypted cluster
    /// is plain.
    Rewrite,
}
