//! One end of an open link.
//!
//! Any thread may write to it, and never blocks. What the socket does not take stays in a buffer,
//! and the link is congested: it takes no more frames until its reader has written the rest. So it
//! holds at most one frame beyond [`BUFFER_BYTES_MAX`].
//!
//! The reader is a task on a link thread. The socket wakes only that task, whichever thread has
//! found it full.
//!
//! The receiver acknowledges what it reads with a few pings a second. The sender checks for them on
//! another thread, so it also notices if its own link thread hangs.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures::future::select;
use parking_lot::Mutex;
use runtime::{Clock, Instant, Runtime};
use security::LinkStream;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::sync::Notify;

use super::frame::{BUFFER_BYTES_MAX, Frame, FrameDecoder, FrameError};
use super::handshake::Keepalive;

/// The receiver acknowledges a read unless it has done so within this time.
pub(super) const ACK_INTERVAL: Duration = Duration::from_millis(200);
/// This long after the last acknowledgement, the receiver is certain to acknowledge a probe.
const PROBE_AFTER: Duration = Duration::from_millis(300);
/// A link has stalled if it is slower than gRPC by this much.
const STALL_MAX: Duration = Duration::from_secs(1);

/// The writing side of a link. It closes with its [`LinkReader`].
pub(crate) struct Link {
    /// The error says why the link has closed.
    socket: Mutex<Result<Socket, String>>,
    /// Signals the end of a congestion, and the end of the link.
    changed: Notify,
}

struct Socket {
    stream: Box<dyn LinkStream>,
    /// Empty unless the link is congested.
    outgoing: Vec<u8>,
    /// The part of `outgoing` that `stream` has taken.
    written_bytes: usize,
    reader: Waker,
    last_received: Instant,
    /// Whether frames were written since the last probe.
    has_written: bool,
    /// Set from a probe until the next bytes arrive.
    probed_at: Option<Instant>,
}

impl Socket {
    fn is_congested(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Writes as much as the socket takes now.
    fn flush(&mut self) -> io::Result<()> {
        let context = &mut Context::from_waker(&self.reader);
        let mut stream = Pin::new(&mut self.stream);

        while self.written_bytes < self.outgoing.len() {
            let rest = &self.outgoing[self.written_bytes..];

            match stream.as_mut().poll_write(context, rest)? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(count) => self.written_bytes += count,
                Poll::Pending => return Ok(()),
            }
        }

        // TLS has a buffer of its own.
        if stream.poll_flush(context)?.is_ready() {
            self.written_bytes = 0;
            self.outgoing.clear();
            self.outgoing.shrink_to(2 * BUFFER_BYTES_MAX);
        }
        Ok(())
    }

    /// Returns whether `frames` has ended before the link became congested.
    fn write(&mut self, mut frames: impl Iterator<Item = Frame>) -> io::Result<bool> {
        self.has_written = true;

        while !self.is_congested() {
            while self.outgoing.len() < BUFFER_BYTES_MAX {
                match frames.next() {
                    Some(frame) => frame.encode(&mut self.outgoing),
                    None => return self.flush().map(|()| true),
                }
            }
            self.flush()?;
        }
        Ok(false)
    }

    /// Reads all that has arrived and fits. TLS returns one record at a time.
    fn poll_read(&mut self, space: &mut [u8]) -> Poll<io::Result<usize>> {
        let context = &mut Context::from_waker(&self.reader);
        let mut buffer = ReadBuf::new(space);

        loop {
            let before = buffer.filled().len();
            let polled = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
            let count = buffer.filled().len();

            if count == 0 {
                ready!(polled)?;
                return Poll::Ready(Err(io::Error::other("closed by the other server")));
            }

            // After an error or the end of the stream, the next call gets no bytes.
            if count == before || buffer.remaining() == 0 {
                return Poll::Ready(Ok(count));
            }
        }
    }
}

impl Link {
    /// Takes frames until the link is congested or closed. Returns whether it has reached their
    /// end.
    pub(crate) fn send(&self, frames: impl IntoIterator<Item = Frame>) -> bool {
        let written = match &mut *self.socket.lock() {
            Ok(socket) => socket.write(frames.into_iter()),
            Err(_) => return false,
        };

        written.unwrap_or_else(|error| {
            self.close(&error.to_string());
            false
        })
    }

    /// Closes the link if it has stalled. The caller has just got the response to a gRPC request
    /// that it sent at `sent_at`, so a long round trip is no stall.
    pub(crate) fn check_progress(&self, sent_at: Instant, now: Instant) {
        let mut state = self.socket.lock();
        let Ok(socket) = &mut *state else {
            return;
        };

        if let Some(probed_at) = socket.probed_at {
            drop(state);

            if sent_at >= probed_at + STALL_MAX {
                self.close(&format!("nothing acknowledged for {STALL_MAX:?}"));
            }
            return;
        }

        // The last acknowledgement may precede the last write, so a pause ends with a probe.
        let is_in_doubt = socket.has_written || socket.is_congested();
        if is_in_doubt && now >= socket.last_received + PROBE_AFTER {
            // After an error no acknowledgement comes.
            let _ = socket.write([Frame::Ping].into_iter());

            socket.has_written = false;
            socket.probed_at = Some(now);
        }
    }

    /// Does not blame the link for a time in which gRPC has stalled too.
    pub(crate) fn restart_probe(&self) {
        if let Ok(socket) = &mut *self.socket.lock() {
            socket.has_written = true;
            socket.probed_at = None;
        }
    }

    /// Closes the socket. Only the first reason is kept.
    pub(crate) fn close(&self, reason: &str) {
        let mut state = self.socket.lock();

        if let Ok(socket) = &*state {
            socket.reader.wake_by_ref();
            *state = Err(format!("the link has ended: {reason}"));
        }
        drop(state);

        self.changed.notify_waiters();
    }

    /// Waits until the link takes frames. Fails with the reason if it has closed.
    pub(crate) async fn writable(&self) -> Result<(), String> {
        loop {
            let changed = self.changed.notified();

            if !self.socket.lock().as_ref()?.is_congested() {
                return Ok(());
            }
            changed.await;
        }
    }

    /// Waits until the link has closed, and returns the reason.
    pub(crate) async fn closed(&self) -> String {
        loop {
            let changed = self.changed.notified();

            if let Err(reason) = &*self.socket.lock() {
                return reason.clone();
            }
            changed.await;
        }
    }

    /// Sends pings, and closes the link if neither they nor other bytes arrive.
    async fn keep_alive(self: Arc<Self>, keepalive: Keepalive, runtime: Runtime) {
        let silence_max = keepalive.interval + keepalive.timeout;
        let mut next_ping = runtime.clock.now() + keepalive.interval;

        loop {
            let deadline = match &*self.socket.lock() {
                Ok(socket) => socket.last_received + silence_max,
                Err(_) => return,
            };

            let now = runtime.clock.now();
            if now >= deadline {
                return self.close(&format!("nothing received for {silence_max:?}"));
            }

            // A congested link skips the ping: its other bytes serve as well.
            if now >= next_ping {
                self.send([Frame::Ping]);
                next_ping = now + keepalive.interval;
            }

            let due = runtime.timer.sleep_until(next_ping.min(deadline));
            select(due, pin!(self.closed())).await;
        }
    }
}

/// Why a link yields no more frames.
#[derive(Debug)]
pub(crate) enum ReadError {
    Closed,
    BadFrame(FrameError),
}

/// The reading side of a link. One task must read it all the time.
pub(crate) struct LinkReader {
    link: Arc<Link>,
    decoder: FrameDecoder,
    clock: Clock,
    /// Whether the last read has filled its buffer.
    has_backlog: bool,
}

impl LinkReader {
    /// Opens a link on `stream`, whose handshake is complete. It must be called on a link thread.
    pub(super) fn open(
        stream: Box<dyn LinkStream>,
        keepalive: Keepalive,
        payload_bytes_max: usize,
        runtime: &Runtime,
    ) -> LinkReader {
        let socket = Socket {
            stream,
            outgoing: Vec::new(),
            written_bytes: 0,
            reader: Waker::noop().clone(),
            last_received: runtime.clock.now(),
            has_written: false,
            probed_at: None,
        };
        let link = Arc::new(Link {
            socket: Mutex::new(Ok(socket)),
            changed: Notify::new(),
        });

        // In the reader's task, its timer would be polled for each read.
        tokio::spawn(link.clone().keep_alive(keepalive, runtime.clone()));

        LinkReader {
            link,
            decoder: FrameDecoder::new(payload_bytes_max),
            clock: runtime.clock.clone(),
            has_backlog: false,
        }
    }

    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    /// Returns the size of the incomplete frame so far.
    pub(super) fn pending_bytes(&self) -> usize {
        self.decoder.pending_bytes()
    }

    /// Waits for bytes, and adds the frames that they complete. An error has closed the link.
    pub(crate) async fn read(&mut self, frames: &mut Vec<Frame>) -> Result<(), ReadError> {
        // Other links share this thread.
        if self.has_backlog {
            tokio::task::yield_now().await;
        }

        let read = poll_fn(|context| self.poll_socket(context)).await;
        let count = read.map_err(|error| {
            self.link.close(&error.to_string());
            ReadError::Closed
        })?;
        self.has_backlog = count == self.decoder.space().len();

        self.decoder.decode(count, frames).map_err(|error| {
            self.link.close(&error.to_string());
            ReadError::BadFrame(error)
        })
    }

    fn poll_socket(&mut self, context: &Context<'_>) -> Poll<io::Result<usize>> {
        let mut state = self.link.socket.lock();
        let socket = state.as_mut().map_err(|_| io::ErrorKind::NotConnected)?;
        socket.reader.clone_from(context.waker());

        if socket.is_congested() {
            socket.flush()?;

            if !socket.is_congested() {
                self.link.changed.notify_waiters();
            }
        }

        let count = ready!(socket.poll_read(self.decoder.space()))?;
        socket.last_received = self.clock.now();
        socket.probed_at = None;
        Poll::Ready(Ok(count))
    }
}

impl Drop for LinkReader {
    fn drop(&mut self) {
        self.link.close("closed by this server");
    }
}
