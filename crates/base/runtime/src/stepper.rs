//! The deterministic executor: one thread, one seed, virtual time. All runnable tasks are in one
//! list, the seed picks the next one, and time does not advance while any task is runnable. The
//! same seed and program give the same schedule ([`Stepper::trace_hash`] verifies this); another
//! seed explores another schedule.
//!
//! Time advances only in [`Stepper::advance`] and, when no task is runnable, in
//! [`Stepper::block_on`]. Wakers may be called from other threads, but the schedule then depends on
//! those threads. The stepper must never start a thread or read a real clock.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    Runtime,
    join::{JoinHandle, observed},
    rng::Rng,
    spawner::Spawner,
    task::{RunOutcome, Schedule, Task, TaskSet},
    time::{Clock, Instant, VirtualClock},
    timer::{Timer, TimerQueue},
};

/// This many steps at one virtual instant count as a livelock.
const LIVELOCK_STEPS: u64 = 10_000_000;

/// Trace number of the future that [`Stepper::block_on`] drives. Tasks count from 1.
const MAIN: u64 = 0;

/// A unit that can take a step: a task of the stepper or of a pool that it drives.
pub trait Runnable: Send + Sync {
    /// Takes one step.
    fn run_once(self: Arc<Self>);
    /// Returns its id in the trace, which is the same in every run of a seed.
    fn trace_id(&self) -> u64;
    /// Returns the name of the dedicated thread that it would run on outside a stepper.
    fn thread(&self) -> Option<&str> {
        None
    }
}

/// The deterministic executor. Clones share it.
#[derive(Clone)]
pub struct Stepper {
    core: Arc<Core>,
    process: Arc<Process>,
}

/// A simulated process. It has its own clock, and is paused and resumed as a unit.
struct Process {
    time: VirtualClock,
    paused: AtomicBool,
    /// Name prefix of the threads that hang.
    hung: Mutex<Option<String>>,
    /// Runnable tasks held back by a pause or a hang.
    held: Mutex<Vec<Ready>>,
}

impl Process {
    fn new(time: VirtualClock) -> Arc<Self> {
        Arc::new(Self {
            time,
            paused: AtomicBool::new(false),
            hung: Mutex::default(),
            held: Mutex::default(),
        })
    }

    /// Returns whether `runnable` may take a step now.
    fn lets_run(&self, runnable: &dyn Runnable) -> bool {
        let hung = self.hung.lock();
        let hangs = |name: &String| runnable.thread().is_some_and(|it| it.starts_with(name));
        !self.paused.load(Ordering::SeqCst) && !hung.as_ref().is_some_and(hangs)
    }
}

/// A runnable task and its process.
struct Ready {
    process: Arc<Process>,
    runnable: Arc<dyn Runnable>,
}

struct Core {
    seed: u64,
    time: VirtualClock,
    timers: Arc<TimerQueue>,
    /// Picks the next task. Separate from the random streams of the tasks.
    choices: Rng,
    /// Seeds the random streams of the runtimes.
    streams: Rng,
    last_id: AtomicU64,
    /// Sorted by id, because dependencies that wake many tasks at once do so in arbitrary order.
    ready: Mutex<Vec<Ready>>,
    /// The nanoseconds that the current step has taken; see [`Stepper::spend`].
    spent: AtomicU64,
    delays: Mutex<Delays>,
    /// The tasks of each runtime, the oldest first.
    groups: Mutex<Vec<Weak<Group>>>,
    trace: Mutex<Trace>,
    panics: Mutex<Vec<String>>,
}

/// The effects of steps that take time.
#[derive(Default)]
struct Delays {
    /// Until when each task with a dedicated thread is busy, by its id.
    busy: BTreeMap<u64, Instant>,
    /// The tasks that become runnable at each instant.
    waiting: BTreeMap<Instant, Vec<Ready>>,
}

impl Core {
    /// Returns when the work of the current step ends, if it takes time.
    fn step_end(&self) -> Option<Instant> {
        let spent = self.spent.load(Ordering::Relaxed);
        (spent > 0).then(|| self.time.now() + Duration::from_nanos(spent))
    }

    fn next_deadline(&self) -> Option<Instant> {
        let delayed = self.delays.lock().waiting.keys().next().copied();
        delayed.into_iter().chain(self.timers.next_deadline()).min()
    }

    fn take_in(&self, new: impl IntoIterator<Item = Ready>) {
        let mut ready = self.ready.lock();
        for one in new {
            let id = one.runnable.trace_id();
            let place = ready.partition_point(|other| other.runnable.trace_id() <= id);
            ready.insert(place, one);
        }
    }

    fn remember(&self, group: &Arc<Group>) {
        let mut groups = self.groups.lock();
        if groups.len() == groups.capacity() {
            groups.retain(|group| group.strong_count() > 0);
        }
        groups.push(Arc::downgrade(group));
    }
}

struct Trace {
    steps: u64,
    hash: u64,
    /// Steps since time last moved.
    steps_now: u64,
}

impl Trace {
    /// FNV-1a over the ids and times of the steps.
    fn record(&mut self, id: u64, now: Instant) {
        self.steps += 1;
        self.steps_now += 1;
        for byte in id
            .to_le_bytes()
            .into_iter()
            .chain(now.as_nanos().to_le_bytes())
        {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

impl Stepper {
    /// Creates a stepper whose every choice is determined by `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let time = VirtualClock::new();
        let root = Rng::from_seed(seed);
        Self {
            process: Process::new(time.clone()),
            core: Arc::new(Core {
                seed,
                timers: TimerQueue::new(time.clock()),
                time,
                choices: root.fork(),
                streams: root.fork(),
                last_id: AtomicU64::new(MAIN),
                ready: Mutex::default(),
                spent: AtomicU64::new(0),
                delays: Mutex::default(),
                groups: Mutex::default(),
                trace: Mutex::new(Trace {
                    steps: 0,
                    hash: 0xcbf2_9ce4_8422_2325,
                    steps_now: 0,
                }),
                panics: Mutex::default(),
            }),
        }
    }

    /// Returns a handle to the same stepper for a new simulated process, whose clock runs `faster`
    /// ppm fast. Its runtimes and pools are paused only by [`Stepper::pause`] on that handle.
    #[must_use]
    pub fn process(&self, faster: i32) -> Self {
        Self {
            core: self.core.clone(),
            process: Process::new(self.core.time.drifting(faster)),
        }
    }

    /// Pauses all tasks of this process until [`Stepper::resume`]. Its clock keeps running.
    pub fn pause(&self) {
        self.process.paused.store(true, Ordering::SeqCst);
    }

    /// Returns whether this process is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.process.paused.load(Ordering::SeqCst)
    }

    /// Resumes this process, including the tasks that were woken during the pause.
    pub fn resume(&self) {
        self.process.paused.store(false, Ordering::SeqCst);
        self.take_in_held();
    }

    /// Stalls the threads of this process whose names start with `threads` until
    /// [`Stepper::end_hang`], as a hung disk would. All other tasks keep running.
    pub fn hang(&self, threads: &str) {
        *self.process.hung.lock() = Some(threads.to_owned());
    }

    /// Releases the hung threads. They run unless the process is paused.
    pub fn end_hang(&self) {
        *self.process.hung.lock() = None;
        self.take_in_held();
    }

    fn take_in_held(&self) {
        let held = std::mem::take(&mut *self.process.held.lock());
        self.core.take_in(held);
    }

    /// Creates a new runtime on this stepper. The runtimes share time, but each has its own tasks
    /// to shut down and its own random stream, as the nodes of a simulated cluster need.
    #[must_use]
    pub fn runtime(&self) -> Runtime {
        let group = Arc::new(Group {
            stepper: self.clone(),
            tasks: TaskSet::default(),
        });
        self.core.remember(&group);
        Runtime {
            clock: self.clock(),
            timer: Timer::new(self.core.timers.clone(), self.clock()),
            rng: self.core.streams.fork(),
            spawner: Spawner::stepped(group),
        }
    }

    /// Shuts down all runtimes of this stepper and drops all runnable tasks and timers. Tasks and
    /// the stepper reference each other, so unfinished tasks leak without this call.
    pub fn shutdown(&self) {
        let groups = std::mem::take(&mut *self.core.groups.lock());
        let groups: Vec<_> = groups.iter().filter_map(Weak::upgrade).collect();
        groups.iter().for_each(|group| group.shutdown());
        self.core.timers.stop();
        // Dropped outside the locks, because a destructor may wake another task.
        for group in groups {
            let held = std::mem::take(&mut *group.stepper.process.held.lock());
            drop(held);
        }
        self.core.spent.store(0, Ordering::Relaxed);
        let delays = std::mem::take(&mut *self.core.delays.lock());
        drop(delays);
        while !self.take_ready().is_empty() {}
    }

    fn take_ready(&self) -> Vec<Ready> {
        std::mem::take(&mut self.core.ready.lock())
    }

    /// Returns the seed.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.core.seed
    }

    /// Returns the clock of this process.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.process.time.clock()
    }

    /// Returns the virtual clock of this process, for example to make wall time jump.
    #[must_use]
    pub fn virtual_clock(&self) -> &VirtualClock {
        &self.process.time
    }

    /// Returns the number of steps taken.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.core.trace.lock().steps
    }

    /// Returns a hash of the tasks that ran, their order and their times.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.core.trace.lock().hash
    }

    /// Returns an id for the next task or pool member, increasing from 1.
    #[must_use]
    pub fn next_id(&self) -> u64 {
        self.core.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Queues `runnable` for one step. Pools use this to run their tasks on the stepper.
    pub fn push(&self, runnable: Arc<dyn Runnable>) {
        let process = self.process.clone();
        let mut delays = self.core.delays.lock();
        let busy = delays.busy.get(&runnable.trace_id()).copied();
        let ready = Ready { process, runnable };
        match busy.max(self.core.step_end()) {
            Some(from) => delays.waiting.entry(from).or_default().push(ready),
            None => self.core.take_in([ready]),
        }
    }

    /// Makes the current step take `time` longer, as computation or a blocking call would. The
    /// tasks that it wakes from now on run after that time, and so does its own task if that has a
    /// dedicated thread. The clock does not move within a step.
    pub fn spend(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.core.spent.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Records the panic of a detached task. [`Stepper::block_on`] propagates it.
    pub fn record_panic(&self, message: String) {
        self.core.panics.lock().push(message);
    }

    /// Takes the panics of detached tasks, so that [`Stepper::block_on`] does not propagate them.
    #[must_use]
    pub fn take_panics(&self) -> Vec<String> {
        std::mem::take(&mut self.core.panics.lock())
    }

    /// Runs one step of one runnable task, or returns false if there is none. Time does not
    /// advance.
    pub fn step(&self) -> bool {
        self.step_or_main(false) == Step::Task
    }

    /// Runs until no task is runnable. Time does not advance.
    ///
    /// # Panics
    /// Panics if tasks are still runnable after 10 million steps.
    pub fn run_until_stalled(&self) {
        while self.step() {}
    }

    /// Advances time by `d`, stopping at each deadline to run the tasks that it wakes.
    pub fn advance(&self, d: Duration) {
        let target = self.core.time.now() + d;
        self.run_until_stalled();
        while self.core.next_deadline().is_some_and(|at| at <= target) {
            self.jump_to_next_deadline();
            self.run_until_stalled();
        }
        self.move_time(target);
    }

    /// Runs `future` and all other tasks until `future` completes. When no task is runnable, time
    /// jumps to the next deadline.
    ///
    /// # Panics
    /// Panics on a deadlock (no runnable task and no timer), on a livelock (endless steps at one
    /// instant), and if a detached task panicked. The message contains the seed.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        let main = Arc::new(MainWaker(AtomicBool::new(true)));
        let waker = Waker::from(main.clone());
        let mut cx = Context::from_waker(&waker);
        loop {
            match self.step_or_main(main.0.load(Ordering::SeqCst)) {
                Step::Main => {
                    main.0.store(false, Ordering::SeqCst);
                    if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
                        self.pass_on_panics();
                        return output;
                    }
                }
                Step::Task => self.pass_on_panics(),
                Step::None if self.core.next_deadline().is_some() => {
                    self.jump_to_next_deadline();
                }
                Step::None => panic!(
                    "deadlock: nothing can run and no timer is set; {}",
                    self.facts()
                ),
            }
        }
    }

    /// Picks a runnable task, or the main future if `main_ready`, and runs it unless it is the main
    /// future.
    fn step_or_main(&self, main_ready: bool) -> Step {
        self.core.spent.store(0, Ordering::Relaxed);
        let chosen = loop {
            let mut ready = self.core.ready.lock();
            let count = ready.len() + usize::from(main_ready);
            if count == 0 {
                return Step::None;
            }
            // Below the length of a vector.
            let index = self.core.choices.below(count as u64) as usize;
            if index == ready.len() {
                break None;
            }
            let Ready { process, runnable } = ready.remove(index);
            if process.lets_run(&*runnable) {
                break Some(runnable);
            }
            let held = Ready {
                process: process.clone(),
                runnable,
            };
            process.held.lock().push(held);
        };
        let id = chosen.as_ref().map_or(MAIN, |runnable| runnable.trace_id());
        let steps_now = {
            let mut trace = self.core.trace.lock();
            trace.record(id, self.core.time.now());
            trace.steps_now
        };
        assert!(
            steps_now < LIVELOCK_STEPS,
            "livelock: time does not move; {}",
            self.facts()
        );
        match chosen {
            Some(runnable) => {
                let has_thread = runnable.thread().is_some();
                runnable.run_once();
                if let Some(end) = self.core.step_end().filter(|_| has_thread) {
                    self.core.delays.lock().busy.insert(id, end);
                }
                self.core.spent.store(0, Ordering::Relaxed);
                Step::Task
            }
            None => Step::Main,
        }
    }

    fn jump_to_next_deadline(&self) {
        if let Some(at) = self.core.next_deadline() {
            self.move_time(at);
            let due = self.core.delays.lock().waiting.remove(&at);
            self.core.take_in(due.into_iter().flatten());
            self.core.timers.fire();
        }
    }

    fn move_time(&self, to: Instant) {
        self.core.time.advance_to(to);
        self.core.delays.lock().busy.retain(|_, end| *end > to);
        self.core.trace.lock().steps_now = 0;
    }

    fn pass_on_panics(&self) {
        let panics = self.take_panics();
        assert!(
            panics.is_empty(),
            "task panicked: {}; {}",
            panics.join("; "),
            self.facts()
        );
    }

    fn facts(&self) -> String {
        format!(
            "seed {}, step {}, virtual time {:?}",
            self.core.seed,
            self.steps(),
            self.core.time.now()
        )
    }
}

/// The result of [`Stepper::step_or_main`].
#[derive(PartialEq, Eq)]
enum Step {
    None,
    Task,
    Main,
}

struct MainWaker(AtomicBool);

impl Wake for MainWaker {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Tasks of one runtime on a stepper.
pub(crate) struct Group {
    stepper: Stepper,
    tasks: TaskSet<Member>,
}

/// Executor data of a stepped task: its group and its id in the trace.
struct Member {
    group: Arc<Group>,
    thread: Option<Box<str>>,
}

impl Schedule for Member {
    fn schedule(task: Arc<Task<Self>>) {
        let stepper = task.executor.group.stepper.clone();
        stepper.push(task);
    }

    fn finished(task: &Task<Self>) {
        task.executor.group.tasks.remove(task.id());
    }
}

impl Runnable for Task<Member> {
    fn run_once(self: Arc<Self>) {
        match self.run() {
            RunOutcome::Woken => Member::schedule(self),
            RunOutcome::Panicked(message) => self.executor.group.stepper.record_panic(message),
            RunOutcome::Waiting | RunOutcome::Finished => {}
        }
    }

    fn trace_id(&self) -> u64 {
        self.id()
    }

    fn thread(&self) -> Option<&str> {
        self.executor.thread.as_deref()
    }
}

impl Group {
    pub(crate) fn stepper(&self) -> &Stepper {
        &self.stepper
    }

    /// `thread` names the dedicated thread that the future would run on.
    pub(crate) fn spawn<F>(
        self: &Arc<Self>,
        thread: Option<&str>,
        future: F,
    ) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (future, result) = observed(future);
        let task = Task::new(
            self.stepper.next_id(),
            Member {
                group: self.clone(),
                thread: thread.map(Box::from),
            },
            future,
        );
        if self.tasks.insert(&task) {
            Member::schedule(task.clone());
        }
        JoinHandle::new(result, Some(task))
    }

    /// Rejects new tasks and drops all existing ones, oldest first.
    pub(crate) fn shutdown(&self) {
        self.tasks.close();
        self.tasks.cancel_all();
    }
}
