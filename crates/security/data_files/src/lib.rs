//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod data_files;
mod directory;
mod encryptor;
mod file;
mod loan;
mod removal;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::data_files::DataFiles;
    pub use crate::directory::{DirAccess, create_dir_durably};
    pub use crate::encryptor::{Content, Encryptor, HEADER_BYTES, Keystream, NewHeader};
    pub use crate::file::File;
    pub use crate::loan::Loan;
    pub use crate::removal::{
        INGEST_LINK_SUFFIX, Obsolete, SCRATCH_DATABASE_SUFFIX, UNFINISHED_COPY_SUFFIX,
        remove_if_empty,
    };
}
