//! Errors of snapshots and writes, and the outcome of a failed write.
//!
//! A caller that holds latches for a write may release them only when it knows which state the next
//! command will see. The error sent to the client does not show this, because two outcomes share
//! one error; [`Error::write_outcome`] does. It must never report a definite outcome for a write
//! that could still take effect.

use kvproto_core::{errorpb, kvrpcpb};

/// The result of a snapshot or a write.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed snapshot or write.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The region cannot serve this request here and now. The error is sent to the client
    /// unchanged.
    #[error("region error: {}", .0.get_message())]
    Region(Box<errorpb::Error>),
    /// The write's outcome is [`WriteOutcome::NotInEffect`]. The error, an undetermined result, is
    /// sent to the client unchanged.
    #[error("region error: {}", .0.get_message())]
    NotInEffect(Box<errorpb::Error>),
    /// The underlying engine failed.
    #[error(transparent)]
    Engine(#[from] engine_traits::Error),
    /// The node is stopping. Nothing was written.
    #[error("the engine is closed")]
    Closed,
    /// The deadline passed before the write began. Nothing was written.
    #[error("deadline is exceeded")]
    DeadlineExceeded,
    /// A follower read is blocked by a memory lock on the leader.
    #[error("a key is locked on the leader")]
    KeyIsLocked(Box<kvrpcpb::LockInfo>),
}

/// The outcome of a failed write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    /// No part of the write is or ever will be in effect. The caller may proceed as if it had never
    /// been issued.
    NotWritten,
    /// This process will never see the write, but a restart may restore all of it if nothing was
    /// written since. The next command may therefore rely on its absence; the client gets an
    /// undetermined result.
    ///
    /// This also covers a write whose region changed leader before the outcome was known, provided
    /// that every later snapshot of the region reflects the outcome: the next command acts on the
    /// state that it reads.
    NotInEffect,
    /// The write may be in effect, or take effect at any later time. The caller keeps the latches
    /// and in-memory locks that protect the keys until the process ends, and the client gets an
    /// undetermined result.
    Unknown,
}

impl Error {
    /// Returns the outcome of the write that failed with this error. It is meaningless for a failed
    /// snapshot.
    ///
    /// # Examples
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::put;
    /// # let stepper = runtime::Stepper::new(1);
    /// # let (engine, ctx) = setup::engine(&stepper);
    /// use kv::WriteOutcome;
    ///
    /// stepper.block_on(engine.close());
    ///
    /// // The engine has not admitted the write, so the caller may release its latches.
    /// let error = stepper.block_on(kv::write(&engine, ctx, put(b"k", b"v"))).unwrap_err();
    /// assert_eq!(error.write_outcome(), WriteOutcome::NotWritten);
    /// # Ok::<(), kv::Error>(())
    /// ```
    #[must_use]
    pub fn write_outcome(&self) -> WriteOutcome {
        match self {
            Error::Closed | Error::DeadlineExceeded | Error::KeyIsLocked(_) => {
                WriteOutcome::NotWritten
            }
            Error::NotInEffect(_) => WriteOutcome::NotInEffect,
            Error::Region(error) if error.has_undetermined_result() => WriteOutcome::Unknown,
            Error::Region(_) => WriteOutcome::NotWritten,
            // An engine error does not show how far the write got.
            Error::Engine(_) => WriteOutcome::Unknown,
        }
    }

    /// Returns the region error for the client, if there is one.
    #[must_use]
    pub fn region_error(&self) -> Option<&errorpb::Error> {
        match self {
            Error::Region(error) | Error::NotInEffect(error) => Some(error),
            Error::Engine(_) | Error::Closed | Error::DeadlineExceeded | Error::KeyIsLocked(_) => {
                None
            }
        }
    }
}

impl From<Box<errorpb::Error>> for Error {
    fn from(error: Box<errorpb::Error>) -> Self {
        Error::Region(error)
    }
}

impl From<errorpb::Error> for Error {
    fn from(error: errorpb::Error) -> Self {
        Error::Region(Box::new(error))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write as _;
    use std::path::Path;

    use kvproto_core::metapb;

    use super::*;
    use crate::region_error;

    /// Exhaustive, so that a new variant fails to compile until it is covered here.
    fn name(error: &Error) -> &'static str {
        match error {
            Error::Region(_) => "Region",
            Error::NotInEffect(_) => "NotInEffect",
            Error::Engine(_) => "Engine",
            Error::Closed => "Closed",
            Error::DeadlineExceeded => "DeadlineExceeded",
            Error::KeyIsLocked(_) => "KeyIsLocked",
        }
    }
    const VARIANTS: usize = 5;

    fn errors() -> Vec<Error> {
        let region = metapb::Region::default();
        let of_region = [
            region_error::store_not_match(8, 1),
            region_error::region_not_found(8),
            region_error::mismatch_peer_id(8, 3),
            region_error::not_leader(8, None),
            region_error::stale_command(),
            region_error::epoch_not_match(None, vec![region.clone()]),
            region_error::key_not_in_region(b"k", &region),
            region_error::server_is_busy("too much waits"),
            region_error::disk_full(1, "the disk is full"),
            region_error::raft_entry_too_large(2, 9),
            region_error::undetermined_result("the sync failed"),
            region_error::flashback_in_progress(2, 9),
            region_error::flashback_not_prepared(2),
        ];
        let no_space = region_error::undetermined_result("no space");
        let mut errors: Vec<_> = of_region.into_iter().map(Error::from).collect();
        errors.extend([
            Error::NotInEffect(Box::new(no_space)),
            Error::Engine(engine_traits::Error::Io("disk".into())),
            Error::Engine(engine_traits::Error::NoSpace("disk".into())),
            Error::Closed,
            Error::DeadlineExceeded,
        ]);
        errors
    }

    /// `testdata/write_outcomes.txt` lists the write outcome of each error. `BLESS=1` rewrites it.
    #[test]
    fn write_outcome_of_each_error_matches_the_golden_file() {
        let mut text = String::new();
        let mut names = BTreeSet::new();
        for error in errors() {
            names.insert(name(&error));
            let _ = writeln!(
                text,
                "{}: {error}\n  {:?}",
                name(&error),
                error.write_outcome()
            );
            let undetermined = error
                .region_error()
                .is_some_and(errorpb::Error::has_undetermined_result);
            let is_engine = matches!(error, Error::Engine(_));
            assert_eq!(
                error.write_outcome() == WriteOutcome::NotWritten,
                !undetermined && !is_engine,
                "the region error and the write outcome disagree for {error:?}"
            );
        }
        assert_eq!(names.len(), VARIANTS, "a variant is missing: {names:?}");
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/write_outcomes.txt");
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        let golden = std::fs::read_to_string(&path).unwrap_or_default();
        assert_eq!(text, golden, "BLESS=1 rewrites {}", path.display());
    }
}
