//! `tikv-ctl import`: sorts a file of pairs, and loads it by SST ingest at one timestamp.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::sync::atomic::Ordering;

use anyhow::{Context as _, bail, ensure};
use futures::SinkExt as _;
use grpcio::{Channel, ClientCStreamReceiver, ClientCStreamSender, WriteFlags};
use kvproto::import_sstpb::{ImportSstClient, Pair, RawWriteRequest, SSTMeta, WriteRequest};
use serde_json::json;
use txn_types::{KeyRange, TimeStamp};

use super::csv::Layout;
use super::load::{Comparison, REGION_BYTES, STAGING_TIME_MAX};
use super::pairs;
use super::scope::Scope;
use super::session::{BARRIER_TTL, Session};
use super::sort::{Run, Sorted, Sorter};
use super::workers::Phase;
use crate::flags::bulk::ImportArgs;
use crate::output::Output;

/// The bytes of keys and values in one message.
const BATCH_BYTES: usize = 256 << 10;

/// The contents of the file.
struct Input {
    sorted: Sorted,
    rows: u64,
    /// How the file was read, if it is a table.
    layout: Option<Layout>,
}

/// Reads and sorts the file.
fn sort(session: &Session, args: &ImportArgs, prefix: &[u8]) -> anyhow::Result<Input> {
    let (format, path) = (pairs::format_of(&args.pairs)?, &args.pairs.file);
    let input: Box<dyn BufRead> = match path.as_os_str() == "-" {
        true => Box::new(std::io::stdin().lock()),
        false => Box::new(BufReader::with_capacity(BATCH_BYTES, File::open(path)?)),
    };
    let temp_failed = "failed to write a temporary file; set TMPDIR to a directory with more space";
    let (mut sorter, mut rows) = (
        Sorter::new(&std::env::temp_dir(), REGION_BYTES).context(temp_failed)?,
        0_u64,
    );
    let layout = pairs::read(format, &args.table, input, &mut |(key, value)| {
        rows += 1;
        if rows.is_multiple_of(100_000) {
            let document = json!({"phase": "reading", "rows": rows});
            session
                .progress
                .lock()
                .report(&format!("reading: {rows} rows"), &document);
        }
        session.check_stop()?;
        sorter
            .push(([prefix, &key].concat(), value))
            .context(temp_failed)
    })?;
    session.progress.lock().clear();

    let sorted = sorter.finish().context(temp_failed)?;
    Ok(Input {
        sorted,
        rows,
        layout,
    })
}

pub(super) fn run(session: &Session, args: &ImportArgs) -> anyhow::Result<Output> {
    let mut scope = Scope::whole(session, args.raw, session.target.keyspace.as_deref())?;
    scope.require_keyspace()?;
    let name = args.pairs.file.display();
    let Input {
        sorted,
        rows,
        layout,
    } = sort(session, args, &scope.prefix)
        .with_context(|| format!("nothing was imported from {name}"))?;
    let Some((first, last)) = sorted.runs.first().zip(sorted.runs.last()) else {
        bail!("{name} has no pairs");
    };
    scope.range = KeyRange::new(&first.first, &after(&last.last));
    if !args.overwrite {
        session.require_empty(&scope)?;
    }
    let ts = session.timestamp()?;
    let barrier = format!("tikv-ctl-import-{ts}");
    let renew = || session.hold_gc(&barrier, TimeStamp::new(ts.into_inner() - 1), BARRIER_TTL);
    let (import, phase) = (
        Import {
            session,
            scope: &scope,
            ts,
        },
        Phase {
            name: "import",
            renew: &renew,
        },
    );
    let load = || {
        renew()?;
        session.split_at(&scope, sorted.runs.iter().skip(1).map(|it| &it.first))?;
        session.run_tasks(&phase, &sorted.runs, |_, run, bytes| {
            let range = scope.encode(&KeyRange::new(&run.first, &after(&run.last)));
            session.load(&range, &|channel, sst, piece| {
                import.stage(channel, sst, run, piece)
            })?;
            bytes.fetch_add(run.totals.bytes, Ordering::Relaxed);
            Ok(())
        })?;
        let comparison = Comparison {
            has_other_keys: args.overwrite,
            ..Comparison::default()
        };
        session.check_loaded(&scope, (ts, sorted.totals), comparison, &renew)
    };
    let loaded = load();
    session.release_gc(&barrier);
    let check = loaded.context("the import is incomplete; run it again with --overwrite")?;
    let (totals, repeated) = (sorted.totals, rows - sorted.totals.pairs);
    let mut text = format!("imported {totals}; {check}");
    if let Some(layout) = &layout {
        text = format!("{text}\n{layout}");
    }
    if repeated > 0 {
        text = format!("{text}\n{repeated} rows were replaced by later rows with the same key");
    }
    Ok(Output::both(
        text,
        json!({"result": check, "totals": totals, "replaced-rows": repeated, "layout": layout}),
    ))
}

/// Returns the least key after `key`.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

struct Import<'a> {
    session: &'a Session,
    scope: &'a Scope,
    ts: TimeStamp,
}

impl Import<'_> {
    /// Stages the pairs of `run` whose encoded keys are in `piece`.
    fn stage(
        &self,
        channel: Channel,
        sst: &SSTMeta,
        run: &Run,
        piece: &KeyRange,
    ) -> anyhow::Result<Vec<SSTMeta>> {
        let (client, mut sst, ts) = (
            ImportSstClient::new(channel),
            sst.clone(),
            self.ts.into_inner(),
        );
        // Only whether the range lies in the region matters.
        sst.mut_range().set_start(piece.start.clone());
        sst.mut_range().set_end(piece.start.clone());
        let range = self.scope.decode(piece.clone())?;
        let (error, metas) = if self.scope.is_raw {
            let mut first = RawWriteRequest::default();
            first.set_meta(sst);
            let response = self.send(client.raw_write()?, first, (run, &range), |pairs| {
                let mut request = RawWriteRequest::default();
                request.mut_batch().set_ts(ts);
                request.mut_batch().set_pairs(pairs.into());
                request
            })?;
            (response.error, response.metas)
        } else {
            let mut first = WriteRequest::default();
            first.set_meta(sst);
            let response = self.send(client.write()?, first, (run, &range), |pairs| {
                let mut request = WriteRequest::default();
                request.mut_batch().set_commit_ts(ts);
                request.mut_batch().set_pairs(pairs.into());
                request
            })?;
            (response.error, response.metas)
        };
        ensure!(error.is_none(), "{}", error.unwrap_or_default().message);
        Ok(metas.into())
    }

    fn send<Q, R: Unpin>(
        &self,
        (mut sink, response): (ClientCStreamSender<Q>, ClientCStreamReceiver<R>),
        first: Q,
        (run, range): (&Run, &KeyRange),
        batch_of: impl Fn(Vec<Pair>) -> Q,
    ) -> anyhow::Result<R> {
        let (mut pairs, mut next) = (run.read()?, Some(first));
        while let Some(request) = next {
            if !self
                .session
                .send(sink.send((request, WriteFlags::default())))?
            {
                break;
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while bytes < BATCH_BYTES
                && let Some((key, value)) = pairs.next().transpose()?
            {
                if range.contains(&key) {
                    bytes += key.len() + value.len();
                    let mut pair = Pair::default();
                    (pair.key, pair.value) = (key, value);
                    batch.push(pair);
                }
            }
            next = (!batch.is_empty()).then(|| batch_of(batch));
        }
        self.session.send(sink.close())?;
        self.session.wait(STAGING_TIME_MAX, response)
    }
}
