//! Spawns tasks on the threaded or the stepped executor.

use std::{future::Future, sync::Arc};

use crate::{
    join::JoinHandle,
    stepper::{Group, Stepper},
    threads::Threads,
};

/// Spawns tasks. Cheap to clone.
#[derive(Clone)]
pub struct Spawner(Executor);

#[derive(Clone)]
enum Executor {
    Threads(Arc<Threads>),
    Stepped(Arc<Group>),
}

impl Spawner {
    pub(crate) fn threads(threads: Arc<Threads>) -> Self {
        Self(Executor::Threads(threads))
    }

    pub(crate) fn stepped(group: Arc<Group>) -> Self {
        Self(Executor::Stepped(group))
    }

    /// Runs `future` on the background threads. It must not block. After shutdown the future is
    /// dropped and the handle reports cancellation.
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        match &self.0 {
            Executor::Threads(threads) => threads.spawn(future),
            Executor::Stepped(group) => group.spawn(None, future),
        }
    }

    /// Runs `future` on a dedicated thread named `name`, where it may block on disk I/O. Under the
    /// stepper it is an ordinary task, which [`Stepper::hang`] finds by that name.
    pub fn spawn_dedicated<F>(&self, name: &str, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        match &self.0 {
            Executor::Threads(threads) => threads.spawn_dedicated(name, future),
            Executor::Stepped(group) => group.spawn(Some(name), future),
        }
    }

    pub(crate) fn stepper(&self) -> Option<Stepper> {
        match &self.0 {
            Executor::Threads(_) => None,
            Executor::Stepped(group) => Some(group.stepper().clone()),
        }
    }

    pub(crate) fn shutdown(&self) {
        match &self.0 {
            Executor::Threads(threads) => threads.shutdown(),
            Executor::Stepped(group) => group.shutdown(),
        }
    }
}
