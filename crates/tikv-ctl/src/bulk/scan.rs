//! Covers key ranges with backup requests, each to the leader of one region.
//!
//! A part counts only if it starts where the last one has ended, so the parts tile their range
//! whatever happens to the regions. With the `noop` backend the same requests compute checksums.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use cluster_control::transfer::{Frame, PULL};
use external_storage::{ExternalStorage, ObjectWriter};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use grpcio::{CallOption, Channel, Client};
use kvproto::brpb::{BackupClient, BackupRequest, BackupResponse};
use parking_lot::Mutex;
use txn_types::{KeyRange, TimeStamp};

use super::locks::Resolution;
use super::outage::store_error;
use super::scope::Scope;
use super::session::{Session, Transient, check_region_error, is_transient};
use super::totals::Totals;
use super::workers::Phase;

/// A store may take this long for one part: it may wait for a thread, or for a low rate limit. A
/// store that hangs is detected earlier, when its region has another leader.
const PART_TIME_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Scan<'a> {
    pub(super) session: &'a Session,
    pub(super) scope: &'a Scope,
    pub(super) request: BackupRequest,
    /// Receives the files, unless the request names a storage.
    pub(super) local: Option<&'a dyn ExternalStorage>,
    /// Receives each complete part.
    pub(super) take: &'a (dyn Fn(BackupResponse) -> anyhow::Result<()> + Sync),
}

type Frames = BoxStream<'static, grpcio::Result<Frame<BackupResponse>>>;

impl Scan<'_> {
    /// Covers `ranges` of user keys.
    pub(super) fn run(&self, phase: &Phase<'_>, ranges: &[KeyRange]) -> anyhow::Result<()> {
        let mut pieces = Vec::new();
        for range in ranges {
            pieces.extend(self.session.cut_by_regions(self.scope.encode(range))?);
        }
        self.session.run_tasks(phase, &pieces, |_, piece, bytes| {
            let (mut rest, mut request) = (Some(piece.clone()), self.request.clone());
            while rest.is_some() {
                self.session.retry(|| {
                    let before = rest.clone();
                    match self.attempt(&mut request, &mut rest, bytes) {
                        // The next attempt meets the error again, if it lasts.
                        Err(error) if rest != before && is_transient(&error) => Ok(()),
                        result => result,
                    }
                })?;
            }
            Ok(())
        })
    }

    fn open(&self, channel: Channel, request: &BackupRequest) -> grpcio::Result<Frames> {
        Ok(match self.local {
            Some(_) => Client::new(channel)
                .server_streaming(&PULL, request, CallOption::default())?
                .boxed(),
            None => BackupClient::new(channel)
                .backup(request)?
                .map_ok(Frame::Message)
                .boxed(),
        })
    }

    /// Asks for the start of `rest`, and removes what it gets from it.
    fn attempt(
        &self,
        request: &mut BackupRequest,
        rest: &mut Option<KeyRange>,
        bytes: &AtomicU64,
    ) -> anyhow::Result<()> {
        let Some(range) = rest.clone() else {
            return Ok(());
        };
        let (session, route) = (self.session, self.session.route(&range.start)?);
        let mut wanted = self.scope.decode(route.part_of(&range)?)?;
        (request.start_key, request.end_key) = (wanted.start.clone(), wanted.end.clone());
        let store_id = route.leader.get_store_id();
        session.on_store(store_id, |channel| {
            // The call ends with the last handle of its channel.
            let mut frames = self.open(channel.clone(), request)?;
            loop {
                let part = self.next_part(&mut frames, (store_id, &range.start))?;
                let error = part.get_error();
                if error.get_kv_error().has_locked() {
                    let resolved = session
                        .resolve_lock(error.get_kv_error().get_locked(), request.end_version)?;
                    if let Resolution::Ignore(start_ts) = resolved {
                        request.mut_context().mut_resolved_locks().push(start_ts);
                    }
                    return Ok(());
                }
                check_region_error(error.has_region_error().then(|| error.get_region_error()))?;
                if part.has_error() {
                    return Err(store_error(error.get_msg()));
                }
                if part.start_key != wanted.start {
                    return Err(Transient("the region has changed".to_owned()).into());
                }
                let end = self.scope.encode(&KeyRange::new(b"", &part.end_key)).end;
                let is_last = part.end_key == wanted.end;
                wanted.start.clone_from(&part.end_key);
                bytes.fetch_add(Totals::of(part.get_files()).bytes, Ordering::Relaxed);
                (self.take)(part)?;
                *rest = (end != range.end).then(|| KeyRange::new(&end, &range.end));
                if is_last {
                    return Ok(());
                }
            }
        })
    }

    /// Returns the next response, after storing the files that precede it.
    fn next_part(
        &self,
        frames: &mut Frames,
        (store_id, key): (u64, &[u8]),
    ) -> anyhow::Result<BackupResponse> {
        let (session, mut file) = (self.session, None::<Box<dyn ObjectWriter>>);
        let mut heard_at = session.runtime.clock.now();
        loop {
            let frame = match session.wait(session.stall_timeout(), frames.try_next()) {
                Err(error) if error.is::<Transient>() => {
                    let leads = session.route(key)?.leader.get_store_id() == store_id;
                    match leads && session.runtime.clock.now() < heard_at + PART_TIME_MAX {
                        true => continue,
                        false => return Err(error),
                    }
                }
                frame => frame?.ok_or_else(|| Transient("it is not the leader".to_owned()))?,
            };
            heard_at = session.runtime.clock.now();
            match frame {
                Frame::Chunk(bytes) => file
                    .as_mut()
                    .context("a chunk has no file")?
                    .write(&bytes)?,
                Frame::File(name) => {
                    let next = self.local.context("a file is unexpected")?.create(&name)?;
                    file.replace(next).map(|it| it.finish()).transpose()?;
                }
                Frame::Message(part) => {
                    file.filter(|_| !part.has_error())
                        .map(|it| it.finish())
                        .transpose()?;
                    return Ok(part);
                }
            }
        }
    }
}

impl Session {
    fn count(
        &self,
        phase: &Phase<'_>,
        scope: &Scope,
        mut request: BackupRequest,
        limit: u64,
    ) -> anyhow::Result<Totals> {
        request.mut_storage_backend().mut_noop();
        let totals = Mutex::new(Totals::default());
        let take = |part: BackupResponse| {
            let mut totals = totals.lock();
            totals.add_files(part.get_files());
            anyhow::ensure!(totals.pairs <= limit, NotEmpty);
            Ok(())
        };
        let scan = Scan {
            session: self,
            scope,
            request,
            local: None,
            take: &take,
        };
        scan.run(phase, std::slice::from_ref(&scope.range))?;
        Ok(totals.into_inner())
    }

    /// Returns the checksum of the versions that were committed at `ts`, or of all raw pairs.
    pub(super) fn checksum(
        &self,
        scope: &Scope,
        ts: TimeStamp,
        renew: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<Totals> {
        let request = scope.request(ts.into_inner() - 1, ts.into_inner());
        self.count(
            &Phase {
                name: "checksum",
                renew,
            },
            scope,
            request,
            u64::MAX,
        )
    }

    /// Fails if the scope has any key now.
    pub(super) fn require_empty(&self, scope: &Scope) -> anyhow::Result<()> {
        let request = scope.request(0, self.timestamp()?.into_inner());
        let phase = Phase {
            name: "checking that the range is empty",
            renew: &|| Ok(()),
        };
        match self.count(&phase, scope, request, 0) {
            Err(error) if error.is::<NotEmpty>() => Err(NotEmpty.into()),
            counted => counted.map(drop),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the target range is not empty, and nothing was changed; pass --overwrite to write into it anyway"
)]
struct NotEmpty;
