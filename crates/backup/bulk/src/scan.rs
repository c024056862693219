//! Covers key ranges with backup requests, each to the leader of one region.
//!
//! A part counts only if it starts where the last one has ended, so the parts tile their range
//! whatever happens to the regions. With the `noop` backend the same requests write no files, and
//! return only checksums or digests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_version::ApiVersion;
use client::Located;
use cluster_control::extension::Extension as _;
use cluster_control::transfer::{Frame, PULL};
use cluster_control::{DigestRequest, PartDigests};
use external_storage::{ExternalStorage, ObjectWriter};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use grpcio::{CallOption, Channel};
use kvproto::brpb::{BackupClient, BackupRequest, BackupResponse, File};
use kvproto::kvrpcpb::LockInfo;
use txn_types::{KeyRange, RangeSet};

use crate::error::{Attempt, Failure};
use crate::keys::{Keys, keyspace_id_in};
use crate::session::Session;
use crate::workers::Phase;
use crate::{Error, Result, Totals};

/// A store may take this long for one part: it may wait for a thread, or for a low rate limit. A
/// store that hangs is detected earlier, when its region has another leader.
const PART_TIME_MAX: Duration = Duration::from_secs(3600);

/// What a store has read in one range, from one snapshot.
pub(crate) struct Part {
    pub(crate) range: KeyRange,
    /// With the `noop` backend these do not exist, and have only their totals.
    pub(crate) files: Vec<File>,
    /// `None` if they were not requested, or if the store is too old.
    pub(crate) digests: Option<PartDigests>,
}

impl Part {
    fn of(response: BackupResponse) -> Part {
        Part {
            digests: PartDigests::of(&response),
            range: KeyRange {
                start: response.start_key,
                end: response.end_key,
            },
            files: response.files.into_vec(),
        }
    }

    fn bytes(&self) -> u64 {
        match (&self.files[..], &self.digests) {
            ([], Some(digests)) => digests.at_end.total().bytes,
            (files, _) => Totals::of(files).bytes,
        }
    }
}

/// Receives each complete part, with the index of the range that it belongs to.
pub(crate) type Take<'a> = dyn Fn(usize, Part) -> Result<()> + Sync + 'a;

type Frames = BoxStream<'static, grpcio::Result<Frame<BackupResponse>>>;

pub(crate) struct Scan<'a> {
    pub(crate) session: &'a Session<'a>,
    pub(crate) keys: Keys,
    /// Without its range.
    pub(crate) request: BackupRequest,
    /// Without `prefix_bytes`, which depends on the range.
    pub(crate) digests: Option<DigestRequest>,
    /// Receives the files, unless the request names a storage.
    pub(crate) local: Option<&'a dyn ExternalStorage>,
}

/// The part of a range that one worker covers.
struct Piece<'a> {
    /// `None` when it is covered.
    rest: Option<KeyRange>,
    /// It collects the transactions whose locks the scan may ignore.
    request: BackupRequest,
    take: &'a dyn Fn(Part) -> Result<()>,
}

impl<'a> Scan<'a> {
    /// Returns a scan that writes no files.
    pub(crate) fn without_files(
        session: &'a Session<'a>,
        keys: Keys,
        mut request: BackupRequest,
        digests: Option<DigestRequest>,
    ) -> Scan<'a> {
        request.mut_storage_backend().mut_noop();

        Scan {
            session,
            keys,
            request,
            digests,
            local: None,
        }
    }

    /// Covers `ranges`, region by region on several threads.
    pub(crate) fn run(&self, phase: Phase<'_>, ranges: &[KeyRange], take: &Take<'_>) -> Result<()> {
        let Some(hull) = hull_of(ranges) else {
            return Ok(());
        };
        let region_starts = self.session.region_starts(self.keys, &hull)?;

        let mut tasks = Vec::new();
        for (index, range) in ranges.iter().enumerate() {
            let pieces = range.cut(&region_starts);
            tasks.extend(pieces.into_iter().map(|piece| (index, piece)));
        }

        let work = |(index, range): &(usize, KeyRange), bytes: &AtomicU64| {
            self.cover(range, &|part| {
                bytes.fetch_add(part.bytes(), Ordering::Relaxed);
                take(*index, part)
            })
        };
        self.session.run_tasks(phase, &tasks, work)
    }

    fn cover(&self, range: &KeyRange, take: &dyn Fn(Part) -> Result<()>) -> Result<()> {
        let mut request = self.request.clone();
        if let Some(mut digests) = self.digests.clone() {
            digests.prefix_bytes = self.keys.prefix_bytes_from(&range.start);
            digests.attach(&mut request);
        }

        let mut piece = Piece {
            rest: Some(range.clone()),
            request,
            take,
        };
        while let Some(rest) = piece.rest.clone() {
            self.session.retry(|| {
                let located = self.session.locate(self.keys, &rest)?;
                let Err(failure) = self.read_region(&located, &mut piece) else {
                    return Ok(());
                };
                self.session.client().invalidate(&located);

                // After progress the time limit starts anew. A failure that lasts is met again.
                let has_progressed = piece.rest.as_ref() != Some(&rest);
                match has_progressed && !failure.is_fatal() {
                    true => Ok(()),
                    false => Err(failure),
                }
            })?;
        }
        Ok(())
    }

    /// Asks the leader for the keys of its region, and removes what it gets from `piece`. It also
    /// succeeds if it has only got past a lock.
    fn read_region(&self, located: &Located, piece: &mut Piece<'_>) -> Attempt<()> {
        let mut wanted = located.keys().clone();
        piece.request.set_start_key(wanted.start.clone());
        piece.request.set_end_key(wanted.end.clone());

        self.session
            .on_store(located.leader().get_store_id(), |channel| {
                let mut frames = self.open(channel, &piece.request)?;

                loop {
                    let mut response = self.next_response(&mut frames, located)?;
                    if let Some(error) = response.error.take() {
                        return match error.get_kv_error().locked.as_ref() {
                            Some(lock) => self.resolve(lock.clone(), &mut piece.request),
                            None if error.has_region_error() => {
                                Err(Failure::of_region_error(error.get_region_error()))
                            }
                            None => Err(Failure::of_message(error.get_msg())),
                        };
                    }
                    if response.start_key != wanted.start {
                        return Err(Failure::Transient("the region has changed".to_owned()));
                    }

                    let end = response.end_key.clone();
                    (piece.take)(Part::of(response))?;

                    let rest = piece.rest.take().filter(|rest| rest.end != end);
                    piece.rest = rest.map(|rest| KeyRange::new(&end, &rest.end));
                    if end == wanted.end {
                        return Ok(());
                    }
                    wanted.start = end;
                }
            })
    }

    fn open(&self, channel: &Channel, request: &BackupRequest) -> grpcio::Result<Frames> {
        Ok(match self.local {
            Some(_) => grpcio::Client::new(channel.clone())
                .server_streaming(&PULL, request, CallOption::default())?
                .boxed(),
            None => BackupClient::new(channel.clone())
                .backup(request)?
                .map_ok(Frame::Message)
                .boxed(),
        })
    }

    /// Gets past a lock, and those that follow it, as a reading client does.
    fn resolve(&self, lock: LockInfo, request: &mut BackupRequest) -> Attempt<()> {
        let start_ts = lock.get_lock_version();
        let keyspace_id = match self.keys.api_version {
            ApiVersion::V2 => keyspace_id_in(lock.get_key()),
            _ => None,
        };

        let client = self.session.client();
        let read_ts = request.end_version.into();
        let resolution = client.resolve_from(keyspace_id, lock, &request.end_key, read_ts);
        let remaining = self.session.wait(resolution)?;

        // The scan may ignore the locks of these transactions.
        let ignored = request.mut_context().mut_resolved_locks();
        ignored.extend(remaining.pushed);
        ignored.sort_unstable();
        ignored.dedup();

        // The scan reaches the other live transactions later, or never.
        let is_blocked = |lock: &LockInfo| lock.get_lock_version() == start_ts;
        if remaining.alive.iter().any(is_blocked) {
            let cause = format!("the transaction {start_ts} holds a lock");
            return Err(Failure::Transient(cause));
        }
        Ok(())
    }

    /// Returns the next response, after storing the files that precede it.
    fn next_response(&self, frames: &mut Frames, located: &Located) -> Attempt<BackupResponse> {
        let unexpected = || Error::Rejected("it has sent an unexpected file".to_owned());
        let mut file: Option<Box<dyn ObjectWriter>> = None;

        loop {
            match self.next_frame(frames, located)? {
                Frame::File(name) => {
                    if let Some(previous) = file.take() {
                        previous.finish()?;
                    }
                    file = Some(self.local.ok_or_else(unexpected)?.create(&name)?);
                }
                Frame::Chunk(bytes) => file.as_mut().ok_or_else(unexpected)?.write(&bytes)?,
                Frame::Message(response) => {
                    if let Some(last) = file.filter(|_| !response.has_error()) {
                        last.finish()?;
                    }
                    return Ok(response);
                }
            }
        }
    }

    /// Waits for as long as the store leads the region.
    fn next_frame(&self, frames: &mut Frames, located: &Located) -> Attempt<Frame<BackupResponse>> {
        let session = self.session;
        let deadline = session.now() + PART_TIME_MAX;

        loop {
            if let Some(frame) = session.wait_up_to(session.stall_timeout(), frames.try_next())? {
                // A store says nothing about the regions that it does not lead.
                return frame?.ok_or_else(|| Failure::Transient("it is not the leader".to_owned()));
            }

            session.client().invalidate(located);
            let current = session.locate(self.keys, located.keys())?;
            let still_leads = current.leader().get_store_id() == located.leader().get_store_id();
            if !still_leads || session.now() >= deadline {
                return Err(Failure::Transient("it does not respond".to_owned()));
            }
        }
    }
}

/// Returns the smallest range that contains all of `ranges`.
fn hull_of(ranges: &[KeyRange]) -> Option<KeyRange> {
    let all = RangeSet::from_iter(ranges.iter().cloned());

    let first = all.ranges().first()?;
    let last = all.ranges().last()?;
    Some(KeyRange::new(&first.start, &last.end))
}
