//! Charges the buffer into which hyper reads a request, before any handler sees that request.
//!
//! Hyper keeps an incomplete head in that buffer, and does not tell its size. But the buffer holds
//! no more than the connection has received since its last response.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use runtime::quota::{Quota, Reservation};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::HEAD_BYTES_MAX;

/// Hyper allocates this much for every connection, so the limit of connections bounds it.
const INITIAL_BUFFER_BYTES: usize = 8 << 10;

/// A stream whose reads fail when the read buffers of all connections exceed their quota.
pub(crate) struct ChargedStream<S> {
    stream: S,
    /// The bytes read since the last write.
    received_bytes: usize,
    memory: Reservation,
}

impl<S> ChargedStream<S> {
    pub(crate) fn new(stream: S, read_buffers: &Quota) -> ChargedStream<S> {
        ChargedStream {
            stream,
            received_bytes: 0,
            memory: Reservation::empty(read_buffers),
        }
    }

    fn note_read(&mut self, bytes: usize) -> io::Result<()> {
        self.received_bytes = (self.received_bytes + bytes).min(HEAD_BYTES_MAX);

        let buffer_bytes = self.received_bytes.saturating_sub(INITIAL_BUFFER_BYTES);
        if buffer_bytes == self.memory.bytes() {
            return Ok(());
        }

        // The charge is forced, and only the buffers' own quota is checked. If the API as a whole
        // is full, the request must still reach the handler that responds with 429.
        self.memory.force_resize(buffer_bytes);

        let quota = self.memory.quota();
        if quota.used() > quota.capacity() {
            return Err(io::Error::other("too many long requests are incomplete"));
        }
        Ok(())
    }

    fn note_write(&mut self) {
        self.received_bytes = 0;
        self.memory.force_resize(0);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ChargedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;

        Poll::Ready(self.note_read(buffer.filled().len() - filled_before))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ChargedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.note_write();
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.note_write();
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_heads_share_a_quota_and_a_short_one_always_passes() {
        let quota = Quota::root("read-buffers", HEAD_BYTES_MAX);
        let connection = || ChargedStream::new((), &quota);

        let mut first = connection();
        first.note_read(HEAD_BYTES_MAX).unwrap();

        assert!(connection().note_read(HEAD_BYTES_MAX).is_err());
        assert!(connection().note_read(INITIAL_BUFFER_BYTES).is_ok());

        first.note_write();
        assert_eq!(quota.used(), 0);
    }
}
