//! Receives the `Snapshot` streams of other stores.
//!
//! 1. The first chunk is the Raft message (`MsgSnapshot`). It describes the files, whose bytes
//!    follow.
//! 2. A snapshot is rejected if it is not addressed to this store (`recipient.rs`) or no slot is
//!    free ([`Slots`]). Both are known after the first chunk, before a thread is started.
//! 3. The files are written and verified on a dedicated thread (`files.rs`).
//! 4. When the snapshot is complete, the message and files go to a [`SnapshotInbox`], and the
//!    sender gets a response.
//! 5. If the connection breaks, the partial snapshot is kept so that the sender can resume it
//!    (`parts.rs`, `resume.rs`). It is evicted when another snapshot needs its slot.
//! 6. A stream that carries wrong data or times out leaves no files, and its sender starts over.
//!    Files left by a crash are removed at the next start, because no region refers to them.

mod files;
mod parts;
mod resume;
mod slots;

use std::io;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use data_files::{DataFiles, Obsolete};
use futures::{FutureExt as _, StreamExt as _};
use grpcio::{ClientStreamingSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode};
use kvproto::bounded;
use kvproto::raft_serverpb::{Done, RaftMessage, RaftSnapshotData, SnapshotChunk};
use runtime::{Priority, Runtime};
use security::Caller;

pub use self::files::SnapshotFiles;
use self::files::{Incoming, SHORT};
use self::parts::{Missing, Parts};
pub use self::resume::SnapshotPart;
use self::slots::{Slot, Slots};
use super::messages::InboxFull;
use super::recipient::RecipientCheck;
use super::unless_revoked;
use crate::identity::ServiceIdentity;

/// The minimum timeout of a transfer, whatever its size.
const TIME_MIN: Duration = Duration::from_secs(600);
/// The lowest acceptable transfer rate, in bytes per second.
const RATE_MIN: u64 = 1 << 20;
/// How long a partial snapshot is kept. A live sender reconnects within seconds.
const KEPT_MAX: Duration = Duration::from_secs(120);

/// Receives the snapshots that other stores send to this one.
pub trait SnapshotInbox: Send + Sync {
    /// Accepts a message for this store and the files that it describes. It may block on disk IO.
    ///
    /// # Errors
    ///
    /// Returns [`InboxFull`] and drops both if there is no capacity.
    fn receive_snapshot(&self, message: RaftMessage, files: SnapshotFiles)
    -> Result<(), InboxFull>;
}

/// Returns the timeout for transferring a snapshot of `bytes` bytes.
pub(crate) fn snapshot_time_max(bytes: u64) -> Duration {
    TIME_MIN.max(Duration::from_secs(bytes / RATE_MIN))
}

/// The state shared by a store's incoming snapshots.
pub(crate) struct SnapshotReceiver {
    inbox: Arc<dyn SnapshotInbox>,
    recipient: RecipientCheck,
    /// The directory of the files. Each snapshot has a numbered subdirectory.
    dir: PathBuf,
    data_files: DataFiles,
    next: AtomicU64,
    slots: Slots,
    parts: Parts,
    runtime: Runtime,
}

/// A snapshot that a stream is delivering.
struct ActiveSnapshot {
    number: u64,
    message: RaftMessage,
    incoming: Incoming,
}

impl SnapshotReceiver {
    /// Creates the receiver and removes the files that an earlier process left in `dir`.
    pub(crate) fn new(
        inbox: Arc<dyn SnapshotInbox>,
        identity: ServiceIdentity,
        dir: PathBuf,
        data_files: DataFiles,
        runtime: Runtime,
    ) -> io::Result<Self> {
        Obsolete::Snapshot.remove_tree(&dir)?;

        Ok(SnapshotReceiver {
            inbox,
            recipient: RecipientCheck::new(identity),
            dir,
            data_files,
            next: AtomicU64::new(0),
            slots: Slots::default(),
            parts: Parts::default(),
            runtime,
        })
    }

    /// Sets the maximum number of concurrent incoming snapshots.
    pub(crate) fn set_limit(&self, count: usize) {
        self.slots.set_count_max(count);
    }

    /// Serves a `Snapshot` stream.
    pub(crate) fn serve(
        self: Arc<Self>,
        ctx: &RpcContext<'_>,
        caller: Option<Caller>,
        mut chunks: RequestStream<SnapshotChunk>,
        sink: ClientStreamingSink<Done>,
    ) {
        let peer = ctx.peer();
        let headers = ctx.request_headers();
        let checked = self.recipient.check_stream(&peer, headers).and_then(|()| {
            SnapshotPart::of(headers).map_err(|reason| self.recipient.malformed(&peer, reason))
        });
        let serving = async move {
            let begun = match checked {
                Ok(part) => self.begin(&peer, part, &mut chunks).await,
                Err(status) => Err(status),
            };
            let active = match begun {
                Ok(active) => active,
                Err(status) => {
                    // The sender may have disconnected.
                    let _ = sink.fail(status).await;
                    drop(chunks);
                    return;
                }
            };
            let spawner = self.runtime.spawner.clone();
            let receiving = async move {
                let end = self.receive(active, &mut chunks).await;
                let _ = match end {
                    Ok(()) => sink.success(Done::default()).await,
                    Err(status) => {
                        tracing::warn!(
                            peer,
                            reason = status.message(),
                            "failed to receive snapshot"
                        );
                        sink.fail(status).await
                    }
                };
                // Dropping the stream earlier would cancel the call, and the sender would see the
                // cancellation instead of the status.
                drop(chunks);
            };
            let receiving = unless_revoked(caller, receiving);
            drop(Priority::Low.spawn(&spawner, "snapshot", receiving));
        };
        // A panic ends only this stream, not the thread, which serves other streams too.
        ctx.spawn(AssertUnwindSafe(serving).catch_unwind().map(drop));
    }

    /// Reads the first chunk, and finds the partial snapshot to resume or a slot for a new one.
    async fn begin(
        &self,
        peer: &str,
        part: Option<SnapshotPart>,
        chunks: &mut RequestStream<SnapshotChunk>,
    ) -> Result<ActiveSnapshot, RpcStatus> {
        let malformed = |reason: String| self.recipient.malformed(peer, reason);
        let message = match chunks.next().await {
            Some(Ok(mut first)) if first.has_message() => first.take_message(),
            Some(Err(error @ grpcio::Error::Codec(_))) => {
                return Err(malformed(error.to_string()));
            }
            // The sender has disconnected.
            Some(Err(error)) => return Err(failed(error.to_string())),
            _ => {
                return Err(malformed(
                    "the first snapshot chunk must contain the Raft message".to_owned(),
                ));
            }
        };
        self.recipient.check(peer, &message)?;
        let (number, incoming) = match part {
            Some(SnapshotPart::Ask) => {
                let bytes = self.parts.bytes(&message);
                return Err(bytes.map_or_else(missing, SnapshotPart::offset_status));
            }
            Some(SnapshotPart::From(byte)) => self.parts.take(&message, byte).map_err(missing)?,
            None => {
                let described: RaftSnapshotData =
                    bounded::parse(&message.get_message().get_snapshot().data)
                        .map_err(|error| malformed(error.to_string()))?;
                self.begin_new(&message, &described).await?
            }
        };
        Ok(ActiveSnapshot {
            number,
            message,
            incoming,
        })
    }

    async fn begin_new(
        &self,
        message: &RaftMessage,
        described: &RaftSnapshotData,
    ) -> Result<(u64, Incoming), RpcStatus> {
        let described = described.get_meta().get_cf_files();
        let sizes = described.iter().map(|file| file.get_size());
        let bytes = sizes.fold(0, u64::saturating_add);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        if let Some(older) = self.parts.begin(number, message) {
            self.remove(older).await;
        }
        let Some(slot) = self.find_slot(bytes).await else {
            self.parts.end(number, message);
            let reason = "there are too many snapshots";
            return Err(RpcStatus::with_message(
                RpcStatusCode::RESOURCE_EXHAUSTED,
                reason.to_owned(),
            ));
        };
        let dir = self.dir.join(number.to_string());
        let incoming = Incoming::new(dir, self.data_files.clone(), described.to_vec(), slot);
        Ok((number, incoming))
    }

    /// Returns a slot for `bytes` bytes, evicting partial snapshots of disconnected senders if
    /// needed.
    async fn find_slot(&self, bytes: u64) -> Option<Slot> {
        loop {
            if let Some(slot) = self.slots.take(bytes) {
                return Some(slot);
            }
            self.remove(self.parts.oldest()?).await;
        }
    }

    /// Removes files on a thread that may block, which also releases their slot.
    async fn remove(&self, files: impl Send + 'static) {
        let removing = async move { drop(files) };
        // On shutdown the task is dropped, and the files with it.
        let _ = self
            .runtime
            .spawner
            .spawn_dedicated("snapshot", removing)
            .await;
    }

    async fn receive(
        self: &Arc<Self>,
        active: ActiveSnapshot,
        chunks: &mut RequestStream<SnapshotChunk>,
    ) -> Result<(), RpcStatus> {
        let ActiveSnapshot {
            number,
            message,
            mut incoming,
        } = active;
        let limit = snapshot_time_max(incoming.bytes());
        let writing = write(&mut incoming, chunks);
        let written = match self.runtime.timer.timeout(limit, writing).await {
            Ok(written) => written,
            Err(_) => Err(io::Error::other(format!(
                "snapshot transfer timed out after {limit:?}"
            ))),
        };
        if let Ok(Stream::Broken(reason)) = written {
            self.keep(number, &message, incoming);
            return Err(failed(reason));
        }
        self.parts.end(number, &message);
        let files = written.and_then(|_| incoming.finish());
        let files = files.map_err(|error| failed(error.to_string()))?;
        let taken = self.inbox.receive_snapshot(message, files);
        taken.map_err(|InboxFull| failed("the snapshot inbox is full".to_owned()))
    }

    /// Keeps a partial snapshot for its sender, for up to [`KEPT_MAX`].
    fn keep(self: &Arc<Self>, number: u64, message: &RaftMessage, incoming: Incoming) {
        if incoming.received() == 0 {
            return self.parts.end(number, message);
        }
        let until = self.runtime.clock.now() + KEPT_MAX;
        drop(self.parts.keep(number, message, incoming, until));
        let (timer, receiver) = (self.runtime.timer.clone(), Arc::downgrade(self));
        drop(self.runtime.spawner.spawn(async move {
            timer.sleep_until(until).await;
            if let Some(receiver) = receiver.upgrade() {
                let expired = receiver.parts.expired(receiver.runtime.clock.now());
                receiver.remove(expired).await;
            }
        }));
    }
}

/// How a stream without invalid data has ended.
enum Stream {
    Complete,
    /// The sender may still resume.
    Broken(String),
}

/// Writes chunks until the stream ends.
async fn write(
    incoming: &mut Incoming,
    chunks: &mut RequestStream<SnapshotChunk>,
) -> io::Result<Stream> {
    while let Some(chunk) = chunks.next().await {
        match chunk {
            Ok(chunk) => incoming.write(chunk.get_data())?,
            Err(error @ grpcio::Error::Codec(_)) => return Err(io::Error::other(error)),
            Err(error) => return Ok(Stream::Broken(error.to_string())),
        }
    }
    // gRPC may report a broken connection as a normal end of the stream.
    Ok(if incoming.received() < incoming.bytes() {
        Stream::Broken(SHORT.to_owned())
    } else {
        Stream::Complete
    })
}

fn missing(missing: Missing) -> RpcStatus {
    match missing {
        Missing::Only(bytes) => SnapshotPart::offset_status(bytes),
        Missing::InUse => {
            let reason = "another stream is delivering this snapshot".to_owned();
            RpcStatus::with_message(RpcStatusCode::UNAVAILABLE, reason)
        }
    }
}

fn failed(reason: String) -> RpcStatus {
    RpcStatus::with_message(RpcStatusCode::UNKNOWN, reason)
}

#[cfg(test)]
mod tests {
    use kvproto::raft_serverpb::SnapshotCFFile;
    use runtime::Stepper;

    use super::*;

    struct FullInbox;

    impl SnapshotInbox for FullInbox {
        fn receive_snapshot(&self, _: RaftMessage, _: SnapshotFiles) -> Result<(), InboxFull> {
            Err(InboxFull)
        }
    }

    #[test]
    fn partial_snapshot_expires_if_not_resumed() {
        let dir = tempfile::tempdir().unwrap();
        let stepper = Stepper::new(3);
        let identity = ServiceIdentity {
            cluster_id: 1,
            store_id: 1,
        };
        let dir = dir.path().join("snap");
        let runtime = stepper.runtime();
        let receiver = SnapshotReceiver::new(
            Arc::new(FullInbox),
            identity,
            dir.clone(),
            DataFiles::plain(),
            runtime,
        );
        let receiver = Arc::new(receiver.unwrap());
        let message = RaftMessage::default();
        let mut described = RaftSnapshotData::default();
        let mut file = SnapshotCFFile::default();
        file.set_size(9);
        described.mut_meta().mut_cf_files().push(file);
        let begun = stepper.block_on(receiver.begin_new(&message, &described));
        let (number, mut incoming) = begun.unwrap();
        incoming.write(b"some").unwrap();
        receiver.keep(number, &message, incoming);

        stepper.advance(KEPT_MAX / 2);
        let (number, incoming) = receiver.parts.take(&message, 4).unwrap();
        receiver.keep(number, &message, incoming);
        stepper.advance(KEPT_MAX - Duration::from_secs(1));
        assert_eq!(receiver.parts.bytes(&message), Ok(4));
        assert!(dir.join("0").exists());
        stepper.advance(Duration::from_secs(1));
        assert_eq!(receiver.parts.bytes(&message), Ok(0));
        assert!(!dir.join("0").exists());
    }
}
