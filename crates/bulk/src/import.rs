//! An import: it sorts pairs, and loads them by SST ingest at one timestamp.

use std::sync::atomic::{AtomicU64, Ordering};

use cluster_control::internal::{Contents, DigestRequest};
use futures::SinkExt as _;
use grpcio::{Channel, ClientCStreamReceiver, ClientCStreamSender, WriteFlags};
use kvproto::import_sstpb::{ImportSstClient, Pair, RawWriteRequest, SSTMeta, WriteRequest};
use txn_types::{KeyRange, TimeStamp};

use crate::barrier::Barrier;
use crate::check::{OtherKeys, TotalsComparison, Verdict, mismatch};
use crate::error::{Attempt, Failure};
use crate::ingest::{Loader, REGION_BYTES, STAGING_TIME_MAX};
use crate::keys::{Keys, successor};
use crate::session::Session;
use crate::sort::{Run, Sorter};
use crate::workers::{Phase, Renew};
use crate::{Check, Cluster, Error, KeyKind, Result, Totals};

/// The bytes of keys and values in one message.
const BATCH_BYTES: usize = 256 << 10;

/// What an import writes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ImportOptions {
    /// The kind of the keys.
    pub kind: KeyKind,
    /// Imports although there are keys between the first and the last one.
    pub overwrites: bool,
}

/// The description of a finished import.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportSummary {
    /// The pairs that it has written.
    pub totals: Totals,
    /// The pairs that a later one with the same key has replaced.
    pub replaced_pairs: u64,
    /// How the cluster compares with the pairs.
    pub check: Check,
}

/// An import that collects its pairs, in any order and in bounded memory. It needs space for them
/// in the temporary directory, and twice that unless the keys ascend.
///
/// ```no_run
/// # fn example(cluster: &bulk::Cluster) -> bulk::Result<()> {
/// let mut import = bulk::Import::prepare(cluster, &bulk::ImportOptions::default())?;
/// for number in 0..1_000_000 {
///     import.add(format!("user/{number}").as_bytes(), b"new")?;
/// }
/// println!("{}", import.run()?.check);
/// # Ok(())
/// # }
/// ```
pub struct Import<'a> {
    session: Session<'a>,
    keys: Keys,
    keyspace_id: Option<u32>,
    overwrites: bool,
    sorter: Sorter,
    added_pairs: u64,
}

impl<'a> Import<'a> {
    /// Starts an import into the cluster's keyspace.
    ///
    /// # Errors
    ///
    /// [`Error::NeedsKeyspace`] under API V2 without one.
    pub fn prepare(cluster: &'a Cluster, options: &ImportOptions) -> Result<Import<'a>> {
        let session = Session::new(cluster);
        let keys = cluster.keys(options.kind)?;
        let keyspace_id = session.required_keyspace_id()?;

        let sorter = Sorter::new(
            &std::env::temp_dir(),
            keys.prefix(keyspace_id),
            REGION_BYTES,
        );
        Ok(Import {
            session,
            keys,
            keyspace_id,
            overwrites: options.overwrites,
            sorter: sorter.map_err(temporary_file_error)?,
            added_pairs: 0,
        })
    }

    /// Adds a pair, and changes nothing in the cluster. Of several values for one key, the last is
    /// kept.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.session.check_stop()?;
        if key.is_empty() {
            return Err(Error::Invalid("the key is empty".to_owned()));
        }

        self.added_pairs += 1;
        self.sorter.push(key, value).map_err(temporary_file_error)
    }

    /// Loads the pairs. They get one timestamp, but regions are loaded one by one. No transaction
    /// may use the range meanwhile.
    ///
    /// # Errors
    ///
    /// [`Error::NoKeys`] and [`Error::TargetNotEmpty`] change nothing. After other errors some
    /// pairs may have been loaded.
    pub fn run(self) -> Result<ImportSummary> {
        let session = &self.session;
        let sorted = self.sorter.finish().map_err(temporary_file_error)?;

        let (Some(first), Some(last)) = (sorted.runs.first(), sorted.runs.last()) else {
            return Err(Error::NoKeys);
        };
        if !self.overwrites {
            let range = KeyRange::new(&first.first_key, &successor(&last.last_key));
            let skips_txn_values = !self.keys.have_versions();
            session.require_empty(self.keys, &[range], skips_txn_values)?;
        }

        let ts = session.timestamp()?;
        let barrier = Barrier::new(session, format!("tikv-ctl-import-{ts}"), self.keyspace_id);

        // The checksum of an earlier version reads the changes after the timestamp before.
        let renew = || barrier.hold(session, TimeStamp::new(ts.into_inner() - 1));
        let load = Load {
            session,
            keys: self.keys,
            runs: &sorted.runs,
            ts,
            others: match self.overwrites || self.keys.have_versions() {
                true => OtherKeys::beside(self.keys),
                false => OtherKeys::None,
            },
            renew: &renew,
        };

        let check = renew()
            .and_then(|()| load.ingest())
            .and_then(|()| load.check());
        barrier.release(session);

        Ok(ImportSummary {
            totals: sorted.totals,
            replaced_pairs: self.added_pairs - sorted.totals.pairs,
            check: check?,
        })
    }
}

fn temporary_file_error(error: std::io::Error) -> Error {
    Error::Storage(format!(
        "failed to use a temporary file ({error}); set TMPDIR to a directory with more space"
    ))
}

fn range_of(run: &Run) -> KeyRange {
    KeyRange::new(&run.first_key, &successor(&run.last_key))
}

/// Loads sorted runs.
struct Load<'a> {
    session: &'a Session<'a>,
    keys: Keys,
    runs: &'a [Run],
    ts: TimeStamp,
    others: OtherKeys,
    renew: &'a Renew<'a>,
}

impl Load<'_> {
    fn ingest(&self) -> Result<()> {
        let loader = Loader::new(self.session);

        let later_runs = self.runs.iter().skip(1);
        let starts: Vec<Vec<u8>> = later_runs.map(|run| run.first_key.clone()).collect();
        loader.split_at(self.keys, &starts)?;

        let phase = Phase {
            name: "import",
            renew: self.renew,
        };
        self.session
            .run_tasks(phase, self.runs, |run, bytes: &AtomicU64| {
                loader.load(self.keys, &range_of(run), &|channel, identity, range| {
                    self.stage(channel, identity, run, range)
                })?;

                bytes.fetch_add(run.totals.bytes, Ordering::Relaxed);
                Ok(())
            })?;

        loader.until_writable(self.keys);
        Ok(())
    }

    fn check(&self) -> Result<Check> {
        let ranges: Vec<KeyRange> = self.runs.iter().map(range_of).collect();

        let verdicts = match self.session.cluster.computes_digests() {
            true => self.compare_digests(&ranges)?,
            false => self.compare_totals(&ranges)?,
        };

        let mut check = Check::default();
        for (range, verdict) in ranges.iter().zip(verdicts) {
            match verdict {
                Verdict::Equal => {}
                Verdict::Unproven(caveat) => check.add(caveat),
                Verdict::Different(difference) => {
                    return Err(mismatch(self.keys, range, &difference));
                }
            }
        }
        Ok(check)
    }

    fn compare_digests(&self, ranges: &[KeyRange]) -> Result<Vec<Verdict>> {
        let request = DigestRequest {
            written_at: vec![self.ts.into_inner()],
            skips_txn_values: true,
            ..DigestRequest::default()
        };
        let found = self
            .session
            .read_digests(self.keys, ranges, request, self.renew)?;

        let mut verdicts = Vec::new();
        for (run, found) in self.runs.iter().zip(found) {
            let expected = Contents {
                lasting: run.digest,
                ..Contents::default()
            };
            verdicts.push(found.with_lookalikes().compare(&expected, 0, self.others));
        }
        Ok(verdicts)
    }

    fn compare_totals(&self, ranges: &[KeyRange]) -> Result<Vec<Verdict>> {
        let found = self
            .session
            .read_totals(self.keys, ranges, self.ts, self.renew)?;

        let mut verdicts = Vec::new();
        for (run, found) in self.runs.iter().zip(found) {
            let comparison = TotalsComparison {
                others: self.others.in_totals(self.keys),
                may_have_expired: false,
                has_new_prefix: false,
            };
            verdicts.push(comparison.verdict(found, run.totals));
        }
        Ok(verdicts)
    }

    /// Stages the pairs of `run` that are in `range`.
    fn stage(
        &self,
        channel: &Channel,
        identity: &SSTMeta,
        run: &Run,
        range: &KeyRange,
    ) -> Attempt<Vec<SSTMeta>> {
        let client = ImportSstClient::new(channel.clone());
        let ts = self.ts.into_inner();

        // Only whether the range lies in the region matters.
        let start = self.keys.encode(range).start;
        let mut sst = identity.clone();
        sst.mut_range().set_start(start.clone());
        sst.mut_range().set_end(start);

        let (error, files) = match self.keys.kind {
            KeyKind::Raw => {
                let mut header = RawWriteRequest::default();
                header.set_meta(sst);

                let response = self.send(client.raw_write()?, header, run, range, |pairs| {
                    let mut request = RawWriteRequest::default();
                    request.mut_batch().set_ts(ts);
                    request.mut_batch().set_pairs(pairs.into());
                    request
                })?;
                (response.error, response.metas)
            }
            KeyKind::Txn => {
                let mut header = WriteRequest::default();
                header.set_meta(sst);

                let response = self.send(client.write()?, header, run, range, |pairs| {
                    let mut request = WriteRequest::default();
                    request.mut_batch().set_commit_ts(ts);
                    request.mut_batch().set_pairs(pairs.into());
                    request
                })?;
                (response.error, response.metas)
            }
        };

        match error.into_option() {
            Some(error) => Err(Failure::of_message(error.get_message())),
            None => Ok(files.into_vec()),
        }
    }

    /// Sends `header`, and then the pairs of `run` that are in `range`.
    fn send<Q, R: Unpin>(
        &self,
        (mut sink, response): (ClientCStreamSender<Q>, ClientCStreamReceiver<R>),
        header: Q,
        run: &Run,
        range: &KeyRange,
        request_of: impl Fn(Vec<Pair>) -> Q,
    ) -> Attempt<R> {
        let session = self.session;
        let mut reader = run.read().map_err(temporary_file_error)?;

        let mut next = Some(header);
        while let Some(request) = next {
            if !session.send(sink.send((request, WriteFlags::default())))? {
                break;
            }

            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < BATCH_BYTES && reader.advance().map_err(temporary_file_error)? {
                if range.contains(reader.key()) {
                    let mut pair = Pair::default();
                    pair.set_key(reader.key().to_vec());
                    pair.set_value(reader.value().to_vec());

                    bytes += pair.key.len() + pair.value.len();
                    batch.push(pair);
                }
            }
            next = (!batch.is_empty()).then(|| request_of(batch));
        }

        session.send(sink.close())?;
        session.wait_for(STAGING_TIME_MAX, response)
    }
}
