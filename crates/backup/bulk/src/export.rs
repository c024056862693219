//! An export: a scan of any length, under a GC barrier.

use client::{Pair, Pairs, Scan};
use cluster_control::gap_records;
use futures::future::ready;
use futures::{StreamExt as _, TryStreamExt as _};
use runtime::Instant;
use txn_types::{KeyRange, TimeStamp, reserved, successor};

use crate::barrier::{Barrier, RESUME_TIME};
use crate::error::Attempt;
use crate::keys::span_of;
use crate::session::Session;
use crate::{Cluster, Error, KeyKind, Result, Totals};

/// The keys and values that are taken from the scan at once. It fetches pages of its own size.
const CHUNK_BYTES: usize = 64 << 10;

impl Cluster {
    /// Passes the pairs of a range in the cluster's keyspace to `take`, in key order. Transactional
    /// keys are read at one timestamp, however long that takes.
    ///
    /// ```no_run
    /// # fn example(cluster: &bulk::Cluster) -> bulk::Result<()> {
    /// let users = bulk::KeyRange::with_prefix(b"user/");
    /// cluster.export(bulk::KeyKind::Txn, &users, |key, value| {
    ///     println!("{}: {} bytes", key.escape_ascii(), value.len());
    ///     Ok::<_, bulk::Error>(())
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The first error of `take`, and [`Error::NeedsKeyspace`] under API V2 without a keyspace.
    pub fn export<E: From<Error>>(
        &self,
        kind: KeyKind,
        range: &KeyRange,
        take: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<Totals, E> {
        let session = Session::new(self);
        let ts = session.timestamp()?;

        Selection::new(&session, kind, range)?.export(ts, take)
    }

    /// Like [`export`](Self::export), for the transactional keys at a past timestamp.
    pub fn export_at<E: From<Error>>(
        &self,
        range: &KeyRange,
        ts: TimeStamp,
        take: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<Totals, E> {
        let session = Session::new(self);
        let selection = Selection::new(&session, KeyKind::Txn, range)?;

        selection.require_no_gap_since(ts)?;
        let totals = selection.export(ts, take)?;
        selection.require_no_gap_since(ts)?;
        Ok(totals)
    }
}

/// Fails if the records show that a range of request keys no longer has its state of `ts`.
pub fn require_no_gap(records: &[Pair], range: &KeyRange, ts: TimeStamp) -> Result<()> {
    match gap_records::why_past_is_gone(records, range, ts) {
        Some(reason) => Err(Error::Invalid(format!(
            "the cluster no longer has that past: {reason}"
        ))),
        None => Ok(()),
    }
}

/// The keys of one kind in a range of the cluster's keyspace.
pub(crate) struct Selection<'a> {
    session: &'a Session<'a>,
    pub(crate) kind: KeyKind,
    pub(crate) keyspace_id: Option<u32>,
    /// Without the prefix of the keyspace.
    pub(crate) range: &'a KeyRange,
}

impl<'a> Selection<'a> {
    pub(crate) fn new(
        session: &'a Session<'a>,
        kind: KeyKind,
        range: &'a KeyRange,
    ) -> Result<Self> {
        Ok(Selection {
            keyspace_id: session.required_keyspace_id()?,
            session,
            kind,
            range,
        })
    }

    /// A range deletion or an ingest also changes what a read of an earlier time returns.
    pub(crate) fn require_no_gap_since(&self, ts: TimeStamp) -> Result<()> {
        let mut records = Vec::new();
        for keys in gap_records::concerning(ts) {
            records.extend(self.session.meta_scan(&keys)?);
        }

        let keys = self.session.cluster.keys(self.kind)?;
        match keys.select(self.keyspace_id, self.range) {
            Some(range) => require_no_gap(&records, &range, ts),
            None => Ok(()),
        }
    }

    pub(crate) fn export<E: From<Error>>(
        &self,
        ts: TimeStamp,
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<Totals, E> {
        let prefix = self
            .session
            .cluster
            .keys(self.kind)?
            .prefix(self.keyspace_id);

        self.read(ts, |reader| {
            let mut totals = Totals::default();

            while let Some((key, value)) = reader.next_pair()? {
                totals.add_pair(&prefix, &key, &value);
                take(&key, &value)?;
            }
            Ok(totals)
        })
    }

    /// Runs `job` with a reader at `ts`. Raw keys are read as they are now.
    pub(crate) fn read<T, E: From<Error>>(
        &self,
        ts: TimeStamp,
        job: impl FnOnce(&mut Reader<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let session = self.session;
        let client = session.client().in_keyspace(self.keyspace_id);
        let raw = client.raw();
        let snapshot = session.retry(|| session.wait(client.snapshot_at(ts)))?;

        let id = format!("tikv-ctl-export-{}", session.timestamp()?);
        let barrier = Barrier::new(session, id, self.keyspace_id);

        let result = job(&mut Reader {
            session,
            open: &|scan| match self.kind {
                KeyKind::Txn => snapshot.scan(scan),
                KeyKind::Raw => without_reserved_values(raw.scan(scan)),
            },
            hold_gc: &|| match self.kind {
                KeyKind::Txn => barrier.hold(session, ts),
                KeyKind::Raw => Ok(()),
            },
            renew_at: session.now(),
            rest: self.range.clone(),
            pairs: None,
            chunk: Vec::new().into_iter(),
        });

        barrier.release(session);
        result
    }
}

/// Under API V1, a raw scan also finds the long values of the servers' own records.
fn without_reserved_values(pairs: Pairs<'_>) -> Pairs<'_> {
    let is_of_a_user = |(key, _): &Pair| ready(!reserved::is_encoded_reserved(key));

    pairs.try_filter(is_of_a_user).boxed()
}

/// A scan that goes on behind its last pair after a failure.
pub(crate) struct Reader<'a> {
    session: &'a Session<'a>,
    open: &'a dyn Fn(Scan) -> Pairs<'a>,
    hold_gc: &'a dyn Fn() -> Result<()>,
    renew_at: Instant,
    chunk: std::vec::IntoIter<Pair>,
    rest: KeyRange,
    /// `None` before the first chunk, and after a failure.
    pairs: Option<Pairs<'a>>,
}

impl Reader<'_> {
    pub(crate) fn next_pair(&mut self) -> Result<Option<Pair>> {
        if let Some(pair) = self.chunk.next() {
            return Ok(Some(pair));
        }

        let session = self.session;
        if session.now() >= self.renew_at {
            (self.hold_gc)()?;
            self.renew_at = session.now() + RESUME_TIME / 4;
        }

        self.chunk = session.retry(|| self.next_chunk())?.into_iter();
        Ok(self.chunk.next())
    }

    /// Returns no pairs at the end.
    fn next_chunk(&mut self) -> Attempt<Vec<Pair>> {
        let mut pairs = self.pairs.take().unwrap_or_else(|| {
            let scan = Scan::from(span_of(&self.rest)).bypass_cache();
            (self.open)(scan).fuse().boxed()
        });

        let read = async {
            let mut chunk = Vec::new();
            let mut bytes = 0;
            while bytes < CHUNK_BYTES
                && let Some((key, value)) = pairs.try_next().await?
            {
                bytes += key.len() + value.len();
                chunk.push((key, value));
            }
            Ok::<_, client::Error>(chunk)
        };

        // The client has a timeout of its own. A range of deleted keys may take any time.
        let chunk = self.session.wait_for(RESUME_TIME, read)?;
        if let Some((last_key, _)) = chunk.last() {
            self.rest.start = successor(last_key);
        }

        self.pairs = Some(pairs);
        Ok(chunk)
    }
}
