//! An export: a scan of any length, under a GC barrier.

use client::{Pair, Pairs, Scan};
use futures::{StreamExt as _, TryStreamExt as _};
use txn_types::KeyRange;

use crate::barrier::{Barrier, RESUME_TIME};
use crate::error::Attempt;
use crate::keys::{span_of, successor};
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
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<Totals, E> {
        let session = Session::new(self);
        let keyspace_id = session.required_keyspace_id()?;
        let prefix = self.keys(kind)?.prefix(keyspace_id);

        let client = self.client.in_keyspace(keyspace_id);
        let raw = client.raw();
        let snapshot = session.retry(|| session.wait(client.snapshot()))?;
        let ts = snapshot.timestamp();

        let mut reader = Reader {
            session: &session,
            open: &|scan| match kind {
                KeyKind::Txn => snapshot.scan(scan),
                KeyKind::Raw => raw.scan(scan),
            },
            rest: range.clone(),
            pairs: None,
        };

        let barrier = Barrier::new(&session, format!("tikv-ctl-export-{ts}"), keyspace_id);
        let mut renew_at = session.now();
        let mut totals = Totals::default();

        let mut export = || loop {
            if kind == KeyKind::Txn && session.now() >= renew_at {
                barrier.hold(&session, ts)?;
                renew_at = session.now() + RESUME_TIME / 4;
            }

            let chunk = session.retry(|| reader.next_chunk())?;
            if chunk.is_empty() {
                return Ok(());
            }

            for (key, value) in &chunk {
                totals.add_pair(&prefix, key, value);
                take(key, value)?;
            }
        };

        let result: Result<(), E> = export();
        barrier.release(&session);
        result.map(|()| totals)
    }
}

/// A scan that goes on behind its last pair after a failure.
struct Reader<'a> {
    session: &'a Session<'a>,
    open: &'a dyn Fn(Scan) -> Pairs<'a>,
    rest: KeyRange,
    /// `None` before the first chunk, and after a failure.
    pairs: Option<Pairs<'a>>,
}

impl Reader<'_> {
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
