//! The thread on which the outgoing Raft streams of a client connect, and wait after a failure.
//!
//! The background threads of the runtime also run work that grows with the data, such as region
//! heartbeats. No region commits while its messages wait, so the streams do not share them.

use std::sync::OnceLock;

use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::future::{BoxFuture, select};
use futures::{FutureExt as _, StreamExt as _};

use super::Links;

/// Runs streams until [`Links::shutdown`]. A store that sends no messages has no thread.
#[derive(Default)]
pub(super) struct StreamExecutor(OnceLock<UnboundedSender<BoxFuture<'static, ()>>>);

impl StreamExecutor {
    pub(super) fn spawn(&self, links: &Links, stream: BoxFuture<'static, ()>) {
        let streams = self.0.get_or_init(|| {
            let (sender, streams) = unbounded::<BoxFuture<'static, ()>>();
            let all = streams.for_each_concurrent(None, |stream| stream);
            let all = select(all, links.shutdown.wait()).map(drop);
            drop(links.runtime.spawner.spawn_dedicated("raft-send", all));
            sender
        });
        // After the shutdown the stream is dropped.
        let _ = streams.unbounded_send(stream);
    }
}
