//! `tikv-ctl export`: scans a range, at one timestamp unless it is raw, and writes its pairs.

use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use kvproto::kvrpcpb::{Context, KvPair, RawScanRequest, ScanRequest};
use kvproto::tikvpb::TikvClient;
use serde_json::json;
use txn_types::KeyRange;

use super::locks::Resolution;
use super::pairs::{self, Format};
use super::scope::Scope;
use super::session::{BARRIER_TTL, Session, check_region_error};
use super::totals::Totals;
use crate::flags::bulk::ExportArgs;
use crate::output::Output;

/// The pairs of one request adapt between these bounds, to about [`PAGE_BYTES`].
const PAGE_PAIRS: std::ops::RangeInclusive<u64> = 1..=4096;
const PAGE_BYTES: u64 = 1 << 20;

/// Returns `None` if the pairs have gone to standard output.
pub(super) fn run(session: &Session, args: &ExportArgs) -> anyhow::Result<Option<Output>> {
    let (format, scope, path) = (
        pairs::format_of(&args.pairs)?,
        Scope::of(session, &args.scope)?,
        &args.pairs.file,
    );
    scope.require_keyspace()?;
    let mut export = Export {
        session,
        scope,
        ts: session.timestamp()?.into_inner(),
        ignored: Vec::new(),
    };
    if path.as_os_str() == "-" {
        return export
            .write(format, &mut std::io::stdout().lock())
            .map(|_| None);
    }
    let name = path.display();
    ensure!(
        args.overwrite || !path.exists(),
        "{name} exists; pass --overwrite to replace it"
    );
    let parent = path.parent().filter(|it| *it != Path::new(""));
    let file = tempfile::NamedTempFile::new_in(parent.unwrap_or(Path::new(".")));
    let mut file = file.with_context(|| format!("failed to create {name}"))?;
    let totals = export
        .write(format, &mut file)
        .with_context(|| format!("{name} was not written"))?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    let text = format!(
        "exported {totals} of {} keys to {name}",
        export.scope.kind()
    );
    Ok(Some(Output::both(
        text,
        json!({"result": "exported", "totals": totals}),
    )))
}

struct Export<'a> {
    session: &'a Session,
    scope: Scope,
    ts: u64,
    /// The transactions that will commit after `ts`.
    ignored: Vec<u64>,
}

impl Export<'_> {
    fn write(&mut self, format: Format, output: &mut dyn Write) -> anyhow::Result<Totals> {
        let barrier = format!("tikv-ctl-export-{}", self.ts);
        let written = self.write_pages(format, &mut BufWriter::new(output), &barrier);
        self.session.release_gc(&barrier);
        self.session.progress.lock().clear();
        written
    }

    fn write_pages(
        &mut self,
        format: Format,
        output: &mut dyn Write,
        barrier: &str,
    ) -> anyhow::Result<Totals> {
        let (session, mut totals, mut rest) =
            (self.session, Totals::default(), self.scope.range.clone());
        let (mut limit, mut renew_at) = (16, session.runtime.clock.now());
        pairs::write_header(format, output)?;
        loop {
            if session.runtime.clock.now() >= renew_at {
                session.hold_gc(barrier, self.ts.into(), BARRIER_TTL)?;
                renew_at = session.runtime.clock.now() + BARRIER_TTL / 4;
            }
            let Some((page, region_end)) = session.retry(|| self.page(&rest, limit))? else {
                continue;
            };
            let before = totals.bytes;
            for KvPair { key, value, .. } in &page {
                totals.add_pair(key, value);
                let key = key
                    .strip_prefix(&self.scope.prefix[..])
                    .context("a key is outside the keyspace")?;
                pairs::write(format, output, key, value)?;
            }
            rest.start = match page.last().filter(|_| page.len() as u64 == limit) {
                Some(last) => [&last.key[..], &[0]].concat(),
                None => region_end,
            };
            if rest.start == rest.end {
                output.flush()?;
                return Ok(totals);
            }
            let fitting = (page.len() as u64 * PAGE_BYTES).checked_div(totals.bytes - before);
            limit = fitting
                .unwrap_or(limit)
                .clamp(*PAGE_PAIRS.start(), *PAGE_PAIRS.end());
            // Standard output may be the file.
            if !session.style.json && session.progress.lock().waited().as_secs() > 0 {
                session
                    .progress
                    .lock()
                    .report(&format!("export: {} pairs", totals.pairs), &json!(null));
            }
        }
    }

    /// Reads the start of `rest`. Returns the pairs and the end of the range that was asked for, or
    /// `None` after resolving a lock.
    fn page(
        &mut self,
        rest: &KeyRange,
        limit: u64,
    ) -> anyhow::Result<Option<(Vec<KvPair>, Vec<u8>)>> {
        let (session, encoded) = (self.session, self.scope.encode(rest));
        let route = session.route(&encoded.start)?;
        let (range, mut context) = (
            self.scope.decode(route.part_of(&encoded)?)?,
            session.context_for(&route, &rest.start),
        );
        context.set_resolved_locks(self.ignored.clone());
        context.set_not_fill_cache(true);
        let pairs = session.on_store(route.leader.get_store_id(), |channel| {
            self.scan(&TikvClient::new(channel), context, &range, limit as u32)
        })?;
        let Some(error) = pairs.iter().find_map(|it| it.error.as_ref()) else {
            return Ok(Some((pairs, range.end)));
        };
        if !error.has_locked() {
            bail!("the scan failed: {error:?}");
        }
        if let Resolution::Ignore(start_ts) = session.resolve_lock(error.get_locked(), self.ts)? {
            self.ignored.push(start_ts);
        }
        Ok(None)
    }

    /// An error of the whole scan is returned as that of its only pair.
    fn scan(
        &self,
        client: &TikvClient,
        context: Context,
        range: &KeyRange,
        limit: u32,
    ) -> anyhow::Result<Vec<KvPair>> {
        let (options, KeyRange { start, end }) =
            (self.session.cluster.call_options(), range.clone());
        if self.scope.is_raw {
            let mut request = RawScanRequest::default();
            request.set_context(context);
            (request.start_key, request.end_key, request.limit) = (start, end, limit);
            let response = client.raw_scan_opt(&request, options)?;
            check_region_error(response.region_error.as_ref())?;
            return Ok(response.kvs.into());
        }
        let mut request = ScanRequest::default();
        request.set_context(context);
        (
            request.start_key,
            request.end_key,
            request.limit,
            request.version,
        ) = (start, end, limit, self.ts);
        let mut response = client.kv_scan_opt(&request, options)?;
        check_region_error(response.region_error.as_ref())?;
        if response.has_error() {
            let mut pair = KvPair::default();
            pair.set_error(response.take_error());
            return Ok(vec![pair]);
        }
        Ok(response.pairs.into())
    }
}
