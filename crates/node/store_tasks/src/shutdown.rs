//! The order in which the parts of a node stop.
//!
//! A part adds its step to a [`ShutdownPhase`] as soon as it has started. So a failed start and a
//! shutdown run the same sequence, and neither needs to know which parts exist.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use runtime::{Shutdown, ShutdownTrigger, shutdown_pair};

/// The phases of a shutdown, in order. A phase begins when all steps of the one before have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShutdownPhase {
    /// The store transfers its leaders, and the HTTP API drains. The store still serves meanwhile,
    /// so that clients find the new leaders at once.
    Leave,
    /// The gRPC server rejects new requests, and waits for those in flight.
    Drain,
    /// The tasks that write below the regions stop, such as GC.
    StopLocalWriters,
    /// The regions complete the admitted writes, which still need the Raft transport.
    CloseRegions,
    /// The heartbeats, the other background tasks and outgoing Raft messages stop.
    StopTasks,
    /// The gRPC ports close, and with them incoming Raft messages.
    CloseGrpcPorts,
    /// The thread pools stop.
    StopPools,
    /// The PD client fails the calls that still wait for a response.
    ClosePdClient,
    /// The tasks that use the data directory have ended.
    LeaveDataDir,
    /// The embedded PD stops.
    StopEmbeddedPd,
    /// The gRPC threads exit. They may hold an engine until then.
    StopGrpcThreads,
    /// The status server stops last, so that it can report on all of the above.
    StopStatusServer,
}

/// What happens in one phase.
#[derive(Default)]
struct Actions {
    triggers: Vec<ShutdownTrigger>,
    steps: Vec<BoxFuture<'static, ()>>,
}

/// The steps that stop a node.
#[derive(Default)]
pub struct ShutdownSequence {
    phases: Mutex<BTreeMap<ShutdownPhase, Actions>>,
}

impl ShutdownSequence {
    /// Runs `step` in `phase`, concurrently with the other steps of that phase.
    pub fn on(&self, phase: ShutdownPhase, step: impl Future<Output = ()> + Send + 'static) {
        let mut phases = self.phases.lock();
        phases.entry(phase).or_default().steps.push(step.boxed());
    }

    /// Returns a signal that is triggered when `phase` begins. The phase does not wait for the
    /// tasks that watch it.
    pub fn signal(&self, phase: ShutdownPhase) -> Shutdown {
        let (trigger, signal) = shutdown_pair();

        let mut phases = self.phases.lock();
        phases.entry(phase).or_default().triggers.push(trigger);
        signal
    }

    /// Runs all phases.
    pub async fn run(&self) {
        let phases = std::mem::take(&mut *self.phases.lock());

        for actions in phases.into_values() {
            for trigger in actions.triggers {
                trigger.trigger();
            }
            join_all(actions.steps).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::channel::oneshot;
    use futures::executor::{LocalPool, block_on};
    use futures::task::LocalSpawnExt as _;

    use super::*;

    #[test]
    fn phases_run_in_their_order_and_signal_when_they_begin() {
        let sequence = ShutdownSequence::default();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let tasks_stop = sequence.signal(ShutdownPhase::StopTasks);

        for phase in [ShutdownPhase::StopTasks, ShutdownPhase::Drain] {
            let seen = seen.clone();
            let tasks_stop = tasks_stop.clone();

            sequence.on(phase, async move {
                seen.lock().push((phase, tasks_stop.is_triggered()));
            });
        }
        block_on(sequence.run());

        assert_eq!(
            *seen.lock(),
            [
                (ShutdownPhase::Drain, false),
                (ShutdownPhase::StopTasks, true)
            ]
        );
    }

    #[test]
    fn step_may_wait_for_a_later_step_of_its_phase() {
        let sequence = ShutdownSequence::default();
        let (sender, receiver) = oneshot::channel();

        sequence.on(ShutdownPhase::Leave, async { receiver.await.unwrap() });
        sequence.on(ShutdownPhase::Leave, async { sender.send(()).unwrap() });

        let mut executor = LocalPool::new();
        let shutdown = async move { sequence.run().await };
        executor.spawner().spawn_local(shutdown).unwrap();

        assert!(executor.try_run_one(), "the first step waits forever");
    }
}
