//! Runs one stream over any transport: takes its requests, and sends its messages.

use std::pin::pin;
use std::time::Duration;

use change_feed::Hub;
use engine_traits::KvEngine;
use futures::future::{Either, select};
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
    mut requests: impl Stream<Item = ChangeDataRequest> + Unpin,
    sink: &mut (impl Sink<ChangeDataEvent> + Unpin),
) -> Result<(), StreamError> {
    let timer = &hub.parts().runtime.timer;
    let mut session = Session::new(hub, options);

    loop {
        // The subscriber comes first, so that a flood of requests cannot starve it.
        let mut next_request = match select(pin!(session.ready()), requests.next()).await {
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
            match timer.timeout(SEND_TIMEOUT, sink.send(message)).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(StreamError::Disconnected),
                Err(_) => return Err(StreamError::Stalled),
            }
        }
    }
}
