//! Computes the digest of transactional pairs with the scanner that serves client reads.
//!
//! It shares no code with the scan that fills the files. So [`Copied`] can tell whether a restore
//! of those files would give what a client reads.

use std::convert::Infallible;
use std::ops::ControlFlow;

use cluster_control::{Contents, DigestRequest};
use kv::Snapshot;
use mvcc::{Direction, IsolationLevel, PointGetter, ReadView, Row, Scanner, Stop};
use txn_types::reserved::is_reserved;
use txn_types::{Key, KeyRange, TimeStamp};

use crate::error::Result;
use crate::scan::bound;

/// A throttled scan yields its core after this many keys, about 100 µs of work.
const YIELD_KEYS: usize = 256;

/// Ignores locks: the backup has checked that none can commit at or below its timestamp.
fn view_at(ts: TimeStamp) -> ReadView {
    ReadView {
        isolation: IsolationLevel::Rc,
        fill_cache: false,
        need_commit_ts: true,
        ..ReadView::new(ts)
    }
}

/// What the files of one part change.
pub(crate) struct Copied<'a, S: Snapshot> {
    request: &'a DigestRequest,
    /// Reads at the start of an incremental backup.
    base: Option<PointGetter<S>>,
    added: Contents,
    replaced: Contents,
}

impl<'a, S: Snapshot> Copied<'a, S> {
    pub(crate) fn new(snapshot: &S, request: &'a DigestRequest, start_ts: TimeStamp) -> Self {
        let base =
            (!start_ts.is_zero()).then(|| PointGetter::new(snapshot.clone(), view_at(start_ts)));

        Copied {
            request,
            base,
            added: Contents::default(),
            replaced: Contents::default(),
        }
    }

    /// Records a copied put, or a deletion.
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        if let Some(value) = value {
            self.request.add_to(&mut self.added, key, value, None);
        }

        if let Some(base) = &mut self.base
            && let Some(old) = base.get(&Key::from_raw(key))?
        {
            self.request
                .add_to(&mut self.replaced, key, &old.value, None);
        }
        Ok(())
    }

    /// Returns whether these changes turn `at_start` into `at_end`. Digests cannot be subtracted,
    /// so the equation is `at_start + added = at_end + replaced`.
    pub(crate) fn leads(mut self, at_start: &Contents, at_end: &Contents) -> bool {
        self.added.add(at_start);
        self.replaced.add(at_end);

        self.added == self.replaced
    }
}

pub(crate) struct TxnDigest<'a, S> {
    pub(crate) snapshot: &'a S,
    /// Encoded keys.
    pub(crate) range: &'a KeyRange,
    pub(crate) request: &'a DigestRequest,
    pub(crate) is_throttled: bool,
}

impl<S: Snapshot> TxnDigest<'_, S> {
    /// Returns what a client reads at `ts`.
    pub(crate) fn at(&self, ts: TimeStamp) -> Result<Contents> {
        let view = view_at(ts);
        let bounds = (bound(&self.range.start), bound(&self.range.end));
        let mut scanner = Scanner::new(self.snapshot.clone(), view, Direction::Forward, bounds)?;

        let mut contents = Contents::default();
        let mut add = |row: Row<'_>| {
            let commit_ts = row.commit_ts.unwrap_or_default();
            if self.request.counts(commit_ts.into_inner()) && !is_reserved(row.key) {
                self.request.add_to(&mut contents, row.key, row.value, None);
            }
            ControlFlow::<Infallible>::Continue(())
        };

        loop {
            let mut keys_left = YIELD_KEYS;
            match scanner.lend(&mut keys_left, &mut add)? {
                Stop::End => return Ok(contents),
                Stop::Pause if self.is_throttled => std::thread::yield_now(),
                Stop::Pause => {}
            }
        }
    }
}
