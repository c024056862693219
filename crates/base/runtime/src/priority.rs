//! Lowers the CPU priority of threads, so that bulk work delays neither Raft nor requests.
//!
//! A low priority costs nothing while a core is idle. It cannot be raised again, and a new thread
//! inherits it. A thread that blocks writers, as an ingest does, must keep its normal priority.

use crate::{JoinHandle, Spawner};

/// The share of a busy core that a thread gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A third of that of a normal thread, for work that must keep up with the writes.
    Low,
    /// A tenth of it, for work that can wait.
    Lowest,
}

impl Priority {
    /// Lowers the priority of the calling thread. Each call lowers it further.
    pub fn apply_to_current_thread(self) {
        let nice_increment = match self {
            Priority::Low => 5,
            Priority::Lowest => 10,
        };

        // On other systems the call would affect the whole process.
        if cfg!(target_os = "linux") {
            // If a sandbox refuses it, the work is still done.
            let _ = rustix::process::nice(nice_increment);
        }
    }

    /// Returns a task for a dedicated thread of `spawner`, which runs `work` at this priority.
    pub fn run<F: Future>(
        self,
        spawner: &Spawner,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        // All tasks of a stepper share its thread.
        let has_own_thread = spawner.stepper().is_none();

        async move {
            if has_own_thread {
                self.apply_to_current_thread();
            }
            work.await
        }
    }

    /// Like [`Spawner::spawn_dedicated`], for a thread of this priority.
    pub fn spawn<F>(self, spawner: &Spawner, name: &str, work: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        spawner.spawn_dedicated(name, self.run(spawner, work))
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::{Runtime, Stepper};

    const NICE_MAX: i32 = 19;

    fn current_nice() -> i32 {
        rustix::process::getpriority_process(None).unwrap()
    }

    #[test]
    fn only_the_new_thread_is_lowered() {
        let runtime = Runtime::system("test", 1).unwrap();
        let nice_before = current_nice();

        let thread = Priority::Low.spawn(&runtime.spawner, "low", async { current_nice() });

        assert_eq!(block_on(thread).unwrap(), NICE_MAX.min(nice_before + 5));
        assert_eq!(current_nice(), nice_before);
        runtime.shutdown();
    }

    #[test]
    fn the_thread_of_a_stepper_keeps_its_priority() {
        let stepper = Stepper::new(1);
        let spawner = stepper.runtime().spawner;
        let nice_before = current_nice();

        let task = Priority::Lowest.spawn(&spawner, "lowest", async { current_nice() });

        assert_eq!(stepper.block_on(task).unwrap(), nice_before);
    }
}
