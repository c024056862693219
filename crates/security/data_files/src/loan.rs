//! Passes data keys to the released constructors that have no parameter for them.
//!
//! A program can give a node its own code for opening engines, which calls a constructor such as
//! `RocksEngine::open(path, config)`. The node lends its keys to the current thread while that code
//! runs, and the constructor borrows them. The node's own code passes its keys as arguments.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use crate::data_files::DataFiles;

type Lent = Option<(PathBuf, DataFiles)>;

thread_local! {
    static LENT: RefCell<Lent> = const { RefCell::new(None) };
}

/// Ends a loan when it is dropped.
#[must_use = "the keys are lent only until this is dropped"]
pub struct Loan {
    previous: Lent,
    /// A loan must end on its own thread, so it cannot be held across an `await` of a task.
    not_send: PhantomData<*const ()>,
}

impl DataFiles {
    /// Lets the constructors on this thread use these keys for the paths below `directory`.
    pub fn lend(&self, directory: &Path) -> Loan {
        Loan {
            previous: LENT.replace(Some((directory.to_owned(), self.clone()))),
            not_send: PhantomData,
        }
    }

    /// Returns the keys that are lent for `path`, or else the access to plain files.
    pub fn borrow_for(path: &Path) -> DataFiles {
        LENT.with_borrow(|lent| match lent {
            Some((directory, files)) if path.starts_with(directory) => files.clone(),
            _ => DataFiles::default(),
        })
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        LENT.set(self.previous.take());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::{fs, io};

    use super::*;
    use crate::encryptor::{Content, Encryptor, NewHeader};
    use crate::file::File;

    struct Unused;

    impl Encryptor for Unused {
        fn new_header(&self) -> io::Result<Option<NewHeader>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn content_of(&self, _: &fs::File, _: &Path) -> io::Result<Content> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn continue_file(&self, _: &Path, _: u64) -> io::Result<File> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[test]
    fn keys_are_lent_only_for_their_directory_and_only_during_the_loan() {
        let has_keys = |path: &str| DataFiles::borrow_for(Path::new(path)).encryptor().is_some();

        let loan = DataFiles::encrypted(Arc::new(Unused)).lend(Path::new("data"));
        assert!(has_keys("data/db"));
        assert!(!has_keys("data-2/db"));

        drop(loan);
        assert!(!has_keys("data/db"));
    }
}
