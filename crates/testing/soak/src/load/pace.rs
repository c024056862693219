//! Starts the operations of the load: at fixed times, or as fast as the cluster responds.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::operations::Workload;

/// An operation that is due beyond this many is not sent, so the generator's memory is bounded.
const IN_FLIGHT_MAX: u32 = 4_096;
/// The operations in flight that saturate a cluster.
const SATURATING_IN_FLIGHT: u32 = 256;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pace {
    /// A closed loop.
    Saturating,
    /// An open loop: a stall delays no later operation, and counts for each that it meets.
    PerSecond(f64),
}

pub(crate) struct Generator {
    workload: Arc<Workload>,
    /// An operation holds permits until it ends.
    permits: Arc<Semaphore>,
    running: Option<(Pace, JoinHandle<()>)>,
}

impl Generator {
    pub(crate) fn new(workload: Arc<Workload>) -> Generator {
        Generator {
            workload,
            permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize)),
            running: None,
        }
    }

    /// Starts the load, or changes its pace without a pause.
    pub(crate) async fn run_at(&mut self, pace: Pace) {
        if self.running.as_ref().is_some_and(|(old, _)| *old == pace) {
            return;
        }
        self.end_task().await;

        let workload = Arc::clone(&self.workload);
        let permits = Arc::clone(&self.permits);
        workload.meter.lock().expect_writes(Instant::now());

        let task = match pace {
            Pace::Saturating => tokio::spawn(closed_loop(workload, permits)),
            Pace::PerSecond(rate) => tokio::spawn(open_loop(workload, permits, rate)),
        };
        self.running = Some((pace, task));
    }

    /// Returns when the last operation has ended.
    pub(crate) async fn stop(&mut self) {
        self.end_task().await;
        self.workload.meter.lock().expect_no_writes(Instant::now());

        drop(self.permits.acquire_many(IN_FLIGHT_MAX).await);
    }

    async fn end_task(&mut self) {
        if let Some((_, task)) = self.running.take() {
            task.abort();

            // The result only says that the task was cancelled.
            let _ = task.await;
        }
    }
}

async fn closed_loop(workload: Arc<Workload>, permits: Arc<Semaphore>) {
    const PERMITS_EACH: u32 = IN_FLIGHT_MAX / SATURATING_IN_FLIGHT;

    while let Ok(permit) = Arc::clone(&permits).acquire_many_owned(PERMITS_EACH).await {
        start(&workload, Instant::now(), permit);
    }
}

async fn open_loop(workload: Arc<Workload>, permits: Arc<Semaphore>, rate: f64) {
    let began = Instant::now();

    for number in 0..u64::MAX {
        let due = began + Duration::from_secs_f64(number as f64 / rate);
        sleep_until(due).await;

        match Arc::clone(&permits).try_acquire_owned() {
            Ok(permit) => start(&workload, due, permit),
            Err(_) => workload.meter.lock().count_not_sent(),
        }
    }
}

fn start(workload: &Arc<Workload>, due: Instant, permit: OwnedSemaphorePermit) {
    let workload = Arc::clone(workload);

    tokio::spawn(async move {
        let result = workload.operate().await;

        workload.meter.lock().count_operation(due.elapsed(), result);
        drop(permit);
    });
}
