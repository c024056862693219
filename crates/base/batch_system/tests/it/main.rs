//! Tests of the system through its public API, on both executors.

#![expect(
    clippy::unwrap_used,
    reason = "tests may unwrap, also in what they share"
)]

mod ends;
mod model;
mod stepped;
mod threaded;

use std::{
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use batch_system::{BatchSystem, Config, Held, Machine, Poller, Router, Turn};
use runtime::Runtime;

/// Long enough to distinguish a hang from a slow machine.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A message: the action to run in its machine's turn.
type Job = Box<dyn FnOnce() -> Turn + Send>;

/// A machine that runs the jobs sent to it, and sends its id when it is dropped.
struct Doer(u64, Option<mpsc::Sender<u64>>);

impl Machine for Doer {
    type Message = Job;
}

impl Drop for Doer {
    fn drop(&mut self) {
        if let Some(drops) = &self.1 {
            // The test may have stopped listening.
            let _ = drops.send(self.0);
        }
    }
}

fn doer(id: u64) -> Doer {
    Doer(id, None)
}

/// The turns of each completed round: id and number of messages.
type Rounds = Arc<Mutex<Vec<Vec<(u64, usize)>>>>;

/// Does all jobs of a turn. The last one decides what comes next.
struct DoAll {
    round: Vec<(u64, usize)>,
    rounds: Rounds,
}

impl Poller<Doer> for DoAll {
    fn handle(&mut self, id: u64, _: &mut Doer, messages: &mut Vec<Job>) -> Turn {
        self.round.push((id, messages.len()));
        messages.drain(..).fold(Turn::Wait, |_, job| job())
    }

    fn end_round(&mut self, machines: &mut [Held<Doer>]) {
        let ids = machines.iter().map(Held::id);
        assert!(ids.eq(self.round.iter().map(|(id, _)| *id)));
        self.rounds
            .lock()
            .unwrap()
            .push(std::mem::take(&mut self.round));
    }
}

/// A system of [`Doer`]s, and its rounds.
fn start(runtime: &Runtime, config: Config) -> (Router<Doer>, BatchSystem<Doer>, Rounds) {
    let rounds = Rounds::default();
    let shared = rounds.clone();
    let (router, system) = BatchSystem::start(runtime, "batch", config, move |_, _| DoAll {
        round: Vec::new(),
        rounds: shared.clone(),
    })
    .unwrap();
    (router, system, rounds)
}

fn job(action: impl FnOnce() + Send + 'static) -> Job {
    Box::new(|| {
        action();
        Turn::Wait
    })
}

/// A job whose turn begins, says so, and ends when the other side sends.
fn blocking_job() -> (Job, mpsc::Receiver<()>, mpsc::Sender<()>) {
    let ((begun, has_begun), (release, released)) = (mpsc::channel(), mpsc::channel());
    let job = job(move || {
        begun.send(()).unwrap();
        released.recv_timeout(TIMEOUT).unwrap();
    });
    (job, has_begun, release)
}

/// Registers machine 0 and keeps a thread in its turn, until the returned sender sends.
fn block_thread(router: &Router<Doer>) -> mpsc::Sender<()> {
    let (job, has_begun, release) = blocking_job();
    router.register(0, doer(0)).unwrap();
    router.send(0, job).unwrap();
    has_begun.recv_timeout(TIMEOUT).unwrap();
    release
}
