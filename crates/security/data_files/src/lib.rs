//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod data_files;
mod directory;
mod encryptor;
mod file;
mod removal;

pub use data_files::DataFiles;
pub use directory::{create_dir_durably, create_private_dir, make_dir_private};
pub use encryptor::{Content, Encryptor, HEADER_BYTES, Keystream, NewHeader};
pub use file::File;
pub use removal::{
    INGEST_LINK_SUFFIX, Obsolete, SCRATCH_DATABASE_SUFFIX, UNFINISHED_COPY_SUFFIX, remove_if_empty,
};
