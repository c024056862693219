//! The gRPC threads: one environment for the whole node, and one for its peer port if it has one.
//! Must never: stop before the calls that run on them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc;
use grpcio::{EnvBuilder, Environment};
use runtime::Runtime;

/// How long a shutdown waits for gRPC threads, which may hold the engine.
const THREADS_END_MAX: Duration = Duration::from_secs(5);

/// The gRPC threads of a node, shared by its server, the embedded PD and the PD client.
///
/// They share one environment because any idle gRPC thread polls the sockets of all environments:
/// with several, most events would be found by a thread that must wake another. Their exit can be
/// awaited, since they may hold an engine until then.
pub(crate) struct GrpcThreads {
    env: Arc<Environment>,
    ended: mpsc::Receiver<()>,
}

impl GrpcThreads {
    pub(crate) fn new(count: usize) -> GrpcThreads {
        GrpcThreads::named("grpc", count)
    }

    pub(crate) fn named(name: &str, count: usize) -> GrpcThreads {
        // Each thread holds the closure, and with it the sender, until it exits.
        let (held, ended) = mpsc::channel::<()>(0);
        let env = EnvBuilder::new()
            .name_prefix(name)
            .cq_count(count)
            .before_stop(move || {
                let _ = &held;
            })
            .build();
        GrpcThreads {
            env: Arc::new(env),
            ended,
        }
    }

    pub(crate) fn env(&self) -> Arc<Environment> {
        self.env.clone()
    }

    pub(crate) async fn end(self, runtime: &Runtime) {
        let GrpcThreads { env, ended } = self;
        drop(env);
        let all = ended.for_each(|()| std::future::ready(()));
        if runtime.timer.timeout(THREADS_END_MAX, all).await.is_err() {
            tracing::warn!("timed out waiting for gRPC threads to stop");
        }
    }
}
