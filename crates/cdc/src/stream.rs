//! Runs one stream over any transport: takes its requests, and sends its messages.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use change_feed::internal::Hub;
use engine_traits::KvEngine;
use futures::future::{Either, poll_fn, select};
use futures::stream::Fuse;
use futures::{FutureExt as _, Sink, SinkExt as _, Stream, StreamExt as _};
use kvproto::cdcpb::{ChangeDataEvent, ChangeDataRequest};

use crate::session::{Session, StreamOptions};

/// A client that takes no message for this long is disconnected. Its scans pin snapshots, and with
/// them files on disk.
const SEND_TIMEOUT: Duration = Duration::from_secs(120);
/// The requests that are taken between two steps.
const REQUESTS_PER_STEP: usize = 256;

/// Why a stream has ended before its client closed it.
#[derive(Debug, PartialEq, Eq)]
pub enum StreamError {
    /// The transport has failed.
    Disconnected,
    /// The client has taken no message for a long time.
    Stalled,
}

/// Serves a stream until its requests end. It may block on disk reads.
pub async fn serve_stream<E: KvEngine>(
    hub: &Hub<E>,
    options: StreamOptions,
    requests: impl Stream<Item = ChangeDataRequest> + Unpin,
    sink: &mut (impl Sink<ChangeDataEvent> + Unpin),
) -> Result<(), StreamError> {
    let timer = &hub.parts().runtime.timer;
    let mut session = Session::new(hub, options);
    let mut requests = Requests::new(requests);

    loop {
        // The subscriber comes first, so that a flood of requests cannot starve it.
        let mut next_request = match select(pin!(session.ready()), pin!(requests.next())).await {
            Either::Left(((), next_request)) => next_request.now_or_never(),
            Either::Right((request, _)) => Some(request),
        };

        for count in 1.. {
            match next_request {
                Some(Some(request)) => session.handle(&request),
                Some(None) => return Ok(()),
                None => break,
            }
            let takes_more = count < REQUESTS_PER_STEP;
            next_request = takes_more.then(|| requests.next().now_or_never()).flatten();
        }

        session.step();
        while let Some(message) = session.next_message() {
            let send = timer.timeout(SEND_TIMEOUT, sink.send(message));

            match requests.read_ahead_during(send).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(StreamError::Disconnected),
                Err(_) => return Err(StreamError::Stalled),
            }
        }
    }
}

/// The requests of a stream, which are also read while it sends.
///
/// gRPC begins to read a request only when the one before has been taken. A stream that always has
/// messages to send would otherwise take about one request in each step, and a step sends a
/// resolved timestamp for every request id.
struct Requests<S: Stream> {
    transport: Fuse<S>,
    /// At most [`REQUESTS_PER_STEP`], so that flow control still slows the client down.
    read_ahead: VecDeque<S::Item>,
}

impl<S: Stream + Unpin> Requests<S> {
    fn new(transport: S) -> Self {
        Requests {
            transport: transport.fuse(),
            read_ahead: VecDeque::new(),
        }
    }

    async fn next(&mut self) -> Option<S::Item> {
        match self.read_ahead.pop_front() {
            Some(request) => Some(request),
            None => self.transport.next().await,
        }
    }

    async fn read_ahead_during<T>(&mut self, send: impl Future<Output = T>) -> T {
        let mut send = pin!(send);

        poll_fn(|context| {
            while self.read_ahead.len() < REQUESTS_PER_STEP
                && let Poll::Ready(Some(request)) = self.transport.poll_next_unpin(context)
            {
                self.read_ahead.push_back(request);
            }
            send.as_mut().poll(context)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::{future, stream};

    use super::*;

    #[test]
    fn blocked_send_reads_the_requests_of_one_step_and_keeps_their_order() {
        let sent = 0..3 * REQUESTS_PER_STEP;
        let read = Cell::new(0);
        let transport = stream::iter(sent.clone()).inspect(|_| read.set(read.get() + 1));
        let mut requests = Requests::new(transport);

        let blocked = requests.read_ahead_during(future::pending::<()>());
        assert_eq!(blocked.now_or_never(), None);
        assert_eq!(read.get(), REQUESTS_PER_STEP);

        let taken = std::iter::from_fn(|| requests.next().now_or_never().flatten());
        assert!(taken.eq(sent));
    }
}
