//! The gRPC threads: one environment for the whole node, and one for its peer port if it has one.
//! Must never: stop before the calls that run on them.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt as _, StreamExt as _};
use grpcio::{Channel, ChannelBuilder, ConnectivityState, EnvBuilder, Environment};
use service::GrpcYield;
use store_tasks::{NodeContext, ShutdownPhase};

/// How long a shutdown waits for gRPC threads, which may hold the engine.
const THREADS_END_MAX: Duration = Duration::from_secs(5);

/// The target of a channel that never connects.
const NO_TARGET: &str = "unix:/dev/null";

/// The deadline of a yield, which is never reached. A near one would wake gRPC's timer thread.
const YIELD_TIMEOUT: Duration = Duration::from_secs(3600);

/// The gRPC threads of a node, shared by its server, the embedded PD and all of its clients.
///
/// They share one environment because any idle gRPC thread polls the sockets of all environments:
/// with several, most events would be found by a thread that must wake another. Their exit can be
/// awaited, since they may hold an engine until then.
#[derive(Clone)]
pub(crate) struct GrpcThreads {
    env: Arc<Environment>,
    idle_channels: Arc<IdleChannels>,
}

impl GrpcThreads {
    /// Starts threads that stop with `node`.
    pub(crate) fn start(name: &str, count: usize, node: &NodeContext) -> GrpcThreads {
        let (threads, ended) = GrpcThreads::new(name, count);

        let kept_until_shutdown = threads.clone();
        let timer = node.runtime.timer.clone();
        node.shutdown
            .on(ShutdownPhase::StopGrpcThreads, async move {
                drop(kept_until_shutdown);

                if timer.timeout(THREADS_END_MAX, ended).await.is_err() {
                    tracing::warn!("timed out waiting for gRPC threads to stop");
                }
            });
        threads
    }

    /// The future completes when all clones are dropped, and the threads have exited.
    fn new(name: &str, count: usize) -> (GrpcThreads, impl Future<Output = ()> + use<>) {
        // Each thread holds the closure, and with it the sender, until it exits.
        let (held, ended) = mpsc::channel::<()>(0);
        let env = EnvBuilder::new()
            .name_prefix(name)
            .cq_count(count)
            .before_stop(move || {
                let _ = &held;
            })
            .build();
        let env = Arc::new(env);

        let threads = GrpcThreads {
            idle_channels: Arc::new(IdleChannels::new(&env)),
            env,
        };
        (threads, ended.for_each(|()| ready(())))
    }

    pub(crate) fn env(&self) -> Arc<Environment> {
        self.env.clone()
    }
}

/// Returns the means for a task on one of `threads` to let the queued events of its thread go
/// first. It does not keep the threads alive.
pub(crate) fn grpc_yield<'a>(threads: impl IntoIterator<Item = &'a GrpcThreads>) -> GrpcYield {
    let idle_channels: Vec<_> = threads
        .into_iter()
        .map(|threads| Arc::downgrade(&threads.idle_channels))
        .collect();

    Arc::new(move || {
        let yielding = idle_channels
            .iter()
            .find_map(|channels| channels.upgrade()?.yield_now());
        yielding.unwrap_or_else(|| ready(()).boxed())
    })
}

/// For each gRPC thread, a channel that is bound to its completion queue and never connects.
///
/// grpcio has no call to yield: a task that wakes itself runs again before the next event. The
/// cheapest operation that passes through the queue is to watch the state of such a channel.
struct IdleChannels(Vec<(ThreadId, Channel)>);

impl IdleChannels {
    /// `env` must be new, because it assigns its queues to channels in turn, from the first.
    fn new(env: &Arc<Environment>) -> IdleChannels {
        let mut channels = Vec::new();

        for queue in env.completion_queues() {
            let channel = ChannelBuilder::new(env.clone()).connect(NO_TARGET);
            channels.push((queue.worker_id(), channel));
        }
        IdleChannels(channels)
    }

    /// Returns `None` on other threads.
    fn yield_now(&self) -> Option<BoxFuture<'static, ()>> {
        let current = thread::current().id();
        let (_, channel) = self.0.iter().find(|(thread, _)| *thread == current)?;

        // The channel is idle, so its state differs from this one already.
        let ready = ConnectivityState::GRPC_CHANNEL_READY;
        let changed = channel.wait_for_state_change(ready, YIELD_TIMEOUT);
        Some(changed.map(drop).boxed())
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;
    use futures::executor::block_on;
    use grpcio::Client;

    use super::*;

    /// Runs `task` on the thread of `channel`.
    fn run_on<T: Send + 'static>(
        channel: &Channel,
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (start, started) = oneshot::channel();
        let (result_sender, result) = oneshot::channel();

        // The first poll is on the calling thread.
        let client = Client::new(channel.clone());
        client.spawn(async move {
            started.await.unwrap();
            let _ = result_sender.send(task.await);
        });

        start.send(()).unwrap();
        block_on(result).unwrap()
    }

    #[test]
    fn yield_lets_the_earlier_events_of_its_thread_go_first() {
        let (threads, _) = GrpcThreads::new("grpc", 3);

        for (thread_id, channel) in &threads.idle_channels.0 {
            let grpc_yield = grpc_yield([&threads]);

            let (ran_on, before, after) = run_on(channel, async move {
                let mut earlier = grpc_yield();
                let before = futures::poll!(&mut earlier);

                grpc_yield().await;
                (thread::current().id(), before, futures::poll!(&mut earlier))
            });

            assert_eq!(ran_on, *thread_id);
            assert!(before.is_pending() && after.is_ready());
        }
    }

    #[test]
    fn yield_on_another_thread_ends_at_once() {
        let (threads, _) = GrpcThreads::new("grpc", 1);

        assert_eq!(grpc_yield([&threads])().now_or_never(), Some(()));
    }
}
