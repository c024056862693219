//! The worker threads of a pool, with their lanes, parking state and join handles. No task may run
//! after `stop` has returned, except the task that calls it.

#![expect(
    clippy::disallowed_methods,
    reason = "a pool's threads start here; the lint points callers to this crate"
)]

use std::{
    io,
    sync::Arc,
    thread::{self, JoinHandle},
};

use parking_lot::{Condvar, Mutex};
use runtime::task::Task;

use crate::{
    lanes::{Lanes, LocalLanes},
    parking::ParkingLot,
    pool::{Core, Member},
};

type PoolTask = Arc<Task<Member>>;

pub(crate) struct Workers {
    lanes: Lanes<PoolTask>,
    parking: ParkingLot,
    handles: Mutex<Vec<JoinHandle<()>>>,
    /// The threads beyond the pool's size wait here until it grows or stops.
    reserve: Mutex<()>,
    resized: Condvar,
}

impl Workers {
    /// Creates lanes for `count` threads, and the local end for each thread.
    pub(crate) fn new(count: usize) -> (Self, Vec<LocalLanes<PoolTask>>) {
        let (lanes, locals) = Lanes::new(count);
        (
            Self {
                lanes,
                parking: ParkingLot::default(),
                handles: Mutex::default(),
                reserve: Mutex::default(),
                resized: Condvar::new(),
            },
            locals,
        )
    }

    /// Starts the thread of `local`.
    pub(crate) fn start(core: &Arc<Core>, local: LocalLanes<PoolTask>) -> io::Result<()> {
        let Some(workers) = core.workers() else {
            return Ok(());
        };

        spawn(core, local, &mut workers.handles.lock())
    }

    /// Starts threads until there are `count`.
    pub(crate) fn grow(&self, core: &Arc<Core>, count: usize) -> io::Result<()> {
        let mut handles = self.handles.lock();

        while handles.len() < count && !self.parking.is_stopped() {
            spawn(core, self.lanes.add_worker(), &mut handles)?;
        }
        Ok(())
    }

    /// Makes the threads in reserve read the pool's size again.
    pub(crate) fn wake_reserve(&self) {
        // Under the lock, a thread either has not read the size yet, or is waiting.
        drop(self.reserve.lock());
        self.resized.notify_all();
    }

    fn wait_in_reserve(&self, core: &Core, number: usize) {
        // This thread may have taken the wake-up for a task, or have tasks in its deque.
        self.parking.wake_one();

        let mut reserve = self.reserve.lock();
        while number >= core.threads() && !self.parking.is_stopped() {
            self.resized.wait(&mut reserve);
        }
    }

    pub(crate) fn push(&self, lane: usize, task: PoolTask, begun: bool) {
        if begun {
            self.lanes.push_begun(lane, task);
        } else {
            self.lanes.push(lane, task);
        }
        self.parking.wake_one();
    }

    /// Stops the threads after their current polls and joins them, except the calling one.
    pub(crate) fn stop(&self) {
        self.parking.stop();
        self.wake_reserve();

        let handles = std::mem::take(&mut *self.handles.lock());
        for handle in handles {
            if handle.thread().id() != thread::current().id() {
                // Task panics are caught, so the result carries no information.
                let _ = handle.join();
            }
        }
    }

    /// Takes all queued tasks.
    pub(crate) fn drain(&self) -> Vec<PoolTask> {
        self.lanes.drain()
    }
}

fn spawn(
    core: &Arc<Core>,
    local: LocalLanes<PoolTask>,
    handles: &mut Vec<JoinHandle<()>>,
) -> io::Result<()> {
    let number = handles.len();
    let builder = thread::Builder::new().name(format!("{}-{number}", core.name()));

    let core = core.clone();
    handles.push(builder.spawn(move || work(&core, number, local))?);
    Ok(())
}

fn work(core: &Arc<Core>, number: usize, mut local: LocalLanes<PoolTask>) {
    let Some(workers) = core.workers() else {
        return;
    };

    while !workers.parking.is_stopped() {
        if number >= core.threads() {
            workers.wait_in_reserve(core, number);
            continue;
        }

        match workers.lanes.pop(&mut local) {
            Some(task) => core.run(task),
            None => workers.parking.park(|| workers.lanes.is_empty()),
        }
    }
}
