//! Loads the runs of an import at one timestamp, and compares the cluster with them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_control::{Contents, DigestRequest};
use futures::SinkExt as _;
use grpcio::{Channel, ClientCStreamReceiver, ClientCStreamSender, WriteFlags};
use kvproto::import_sstpb::{ImportSstClient, Pair, RawWriteRequest, SSTMeta, WriteRequest};
use parking_lot::Mutex;
use txn_types::{KeyRange, TimeStamp};

use super::run::Run;
use super::{ImportOptions, ImportSummary};
use crate::barrier::Barrier;
use crate::check::{OtherKeys, TotalsComparison, Verdict, mismatch};
use crate::error::{Attempt, Failure};
use crate::ingest::{Loader, STAGING_TIME_MAX};
use crate::keys::Keys;
use crate::session::Session;
use crate::workers::{Phase, Renew};
use crate::{Check, Cluster, Error, KeyKind, Result, Totals};

/// The bytes of keys and values in one message.
const BATCH_BYTES: usize = 256 << 10;

/// Where an import writes.
pub(super) struct Destination<'a> {
    session: Session<'a>,
    keys: Keys,
    keyspace_id: Option<u32>,
    overwrites: bool,
}

impl<'a> Destination<'a> {
    pub(super) fn new(cluster: &'a Cluster, options: &ImportOptions) -> Result<Destination<'a>> {
        let session = Session::new(cluster);

        Ok(Destination {
            keys: cluster.keys(options.kind)?,
            keyspace_id: session.required_keyspace_id()?,
            overwrites: options.overwrites,
            session,
        })
    }

    /// Returns the prefix of the keyspace.
    pub(super) fn prefix(&self) -> Vec<u8> {
        self.keys.prefix(self.keyspace_id)
    }

    /// Fails for a key that cannot be imported, or if the job is to stop.
    pub(super) fn admit(&self, key: &[u8]) -> Result<()> {
        self.session.check_stop()?;

        match key.is_empty() {
            true => Err(Error::Invalid("the key is empty".to_owned())),
            false => Ok(()),
        }
    }

    /// Loads runs that follow each other.
    pub(super) fn load(&self, runs: &[impl Run]) -> Result<ImportSummary> {
        let session = &self.session;

        let (Some(first), Some(last)) = (runs.first(), runs.last()) else {
            return Err(Error::NoKeys);
        };

        // The timestamp precedes the check, so a write that the check misses lies above the import.
        let began_at = session.ingest_timestamps(1)?[0];
        if !self.overwrites {
            let range = KeyRange::new(&first.summary().first_key, &last.summary().range().end);
            let skips_txn_values = !self.keys.have_versions();
            session.require_empty(self.keys, &[range], skips_txn_values)?;
        }

        let barrier_id = format!("tikv-ctl-import-{began_at}");
        let barrier = Barrier::new(session, barrier_id, self.keyspace_id);

        // The checksum of an earlier version reads the changes after the timestamp before.
        let renew = || barrier.hold(session, TimeStamp::new(began_at.into_inner() - 1));

        let check = renew().and_then(|()| self.load_until_equal(runs, began_at, &renew));
        barrier.release(session);

        let mut totals = Totals::default();
        runs.iter().for_each(|run| totals.add(run.summary().totals));

        Ok(ImportSummary {
            totals,
            replaced_pairs: 0,
            check: check?,
        })
    }

    /// An old version may expire above the timestamp of the import, and so hide the imported one.
    /// That cannot happen again once the imported version is there, so two loads are enough.
    fn load_until_equal(
        &self,
        runs: &[impl Run],
        mut ts: TimeStamp,
        renew: &Renew<'_>,
    ) -> Result<Check> {
        let mut pending = Vec::from_iter(runs);
        let mut may_repeat = self.overwrites && self.keys.kind == KeyKind::Txn;
        let mut check = Check::default();

        loop {
            let load = Load {
                session: &self.session,
                keys: self.keys,
                runs: &pending,
                ts,
                others: match self.overwrites || self.keys.have_versions() {
                    true => OtherKeys::beside(self.keys),
                    false => OtherKeys::None,
                },
                may_repeat,
                renew,
            };
            let rejected = load.ingest()?;

            let mut different = Vec::new();
            for (run, verdict) in pending.iter().zip(load.compare()?) {
                match verdict {
                    _ if rejected.contains(&run.summary().first_key) => different.push(*run),
                    Verdict::Equal => {}
                    Verdict::Unproven(caveat) => check.add(caveat),
                    Verdict::Different(_) if may_repeat => different.push(*run),
                    Verdict::Different(difference) => {
                        return Err(mismatch(self.keys, &run.summary().range(), &difference));
                    }
                }
            }

            if different.is_empty() {
                return Ok(check);
            }

            let next_ts = self.session.ingest_timestamps(1)?[0];
            let ranges = Vec::from_iter(different.iter().map(|run| run.summary().range()));
            self.session
                .require_no_client_commits(&ranges, &[ts, next_ts], renew)?;

            let warning = format!(
                "{} ranges have changed during the import; loading them again",
                different.len()
            );
            self.session.monitor().warn(&warning);

            pending = different;
            may_repeat = false;
            ts = next_ts;
        }
    }
}

/// Loads sorted runs.
struct Load<'a, R> {
    session: &'a Session<'a>,
    keys: Keys,
    runs: &'a [&'a R],
    ts: TimeStamp,
    others: OtherKeys,
    /// Whether a later load may read them again.
    may_repeat: bool,
    renew: &'a Renew<'a>,
}

impl<R: Run> Load<'_, R> {
    /// Returns the first keys of the runs that a store has rejected, if the load may be repeated.
    fn ingest(&self) -> Result<BTreeSet<Vec<u8>>> {
        let loader = Loader::new(self.session);
        let rejected = Mutex::new(BTreeSet::new());

        let later_runs = self.runs.iter().skip(1);
        let starts: Vec<Vec<u8>> = later_runs
            .map(|run| run.summary().first_key.clone())
            .collect();
        loader.split_at(self.keys, &starts)?;

        let phase = Phase::of_loads("import", self.renew);
        self.session
            .run_tasks(phase, self.runs, |run, bytes: &AtomicU64| {
                let loaded = loader.load(
                    self.keys,
                    &run.summary().range(),
                    &|channel, identity, range| self.stage(channel, identity, *run, range),
                );

                match loaded {
                    // A store that has applied an expiry rejects the version below it. A rejection
                    // for any other cause recurs in the next load.
                    Err(Error::Rejected(_)) if self.may_repeat => {
                        rejected.lock().insert(run.summary().first_key.clone());
                    }
                    result => result?,
                }

                if !self.may_repeat {
                    run.release();
                }
                bytes.fetch_add(run.summary().totals.bytes, Ordering::Relaxed);
                Ok(())
            })?;

        loader.until_writable(self.keys);
        Ok(rejected.into_inner())
    }

    /// Returns a verdict for each run.
    fn compare(&self) -> Result<Vec<Verdict>> {
        let ranges: Vec<KeyRange> = self.runs.iter().map(|run| run.summary().range()).collect();

        match self.session.cluster.computes_digests() {
            true => self.compare_digests(&ranges),
            false => self.compare_totals(&ranges),
        }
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
                lasting: run.summary().digest,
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
            verdicts.push(comparison.verdict(found, run.summary().totals));
        }
        Ok(verdicts)
    }

    /// Stages the pairs of `run` that are in `range`.
    fn stage(
        &self,
        channel: &Channel,
        identity: &SSTMeta,
        run: &R,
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
    fn send<Request, Response: Unpin>(
        &self,
        (mut sink, response): (
            ClientCStreamSender<Request>,
            ClientCStreamReceiver<Response>,
        ),
        header: Request,
        run: &R,
        range: &KeyRange,
        request_of: impl Fn(Vec<Pair>) -> Request,
    ) -> Attempt<Response> {
        let session = self.session;
        let mut send = |request| session.send(sink.send((request, WriteFlags::default())));

        if send(header)? {
            for_each_batch(run, range, &mut |batch| send(request_of(batch)))?;
        }

        session.send(sink.close())?;
        session.wait_for(STAGING_TIME_MAX, response)
    }
}

/// Passes on the pairs of `run` that are in `range`, until `send` returns `false`.
fn for_each_batch(
    run: &impl Run,
    range: &KeyRange,
    send: &mut dyn FnMut(Vec<Pair>) -> Attempt<bool>,
) -> Attempt<()> {
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let mut is_open = Ok(true);

    run.read(&mut |key, value| {
        if range.contains(key) {
            let mut pair = Pair::default();
            pair.set_key(key.to_vec());
            pair.set_value(value.to_vec());

            batch.push(pair);
            batch_bytes += key.len() + value.len();
        }

        if batch_bytes >= BATCH_BYTES {
            let next = Vec::with_capacity(batch.len());
            is_open = send(std::mem::replace(&mut batch, next));
            batch_bytes = 0;
        }

        match is_open {
            Ok(true) => ControlFlow::Continue(()),
            Ok(false) | Err(_) => ControlFlow::Break(()),
        }
    })?;

    if is_open? && !batch.is_empty() {
        send(batch)?;
    }
    Ok(())
}
