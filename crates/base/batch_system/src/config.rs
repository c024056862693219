//! The configuration of a system: its limits and its panic handler.

use std::sync::Arc;

/// The owner's panic handler.
type PanicHandler = Arc<dyn Fn(&Panicked) + Send + Sync>;

/// Limits of a system. Each is at least 1, and 0 is taken as 1.
#[derive(Clone)]
pub struct Config {
    /// Polling threads. Default 2.
    pub threads: usize,
    /// Maximum messages that a machine gets in one turn. A higher value delays the other machines
    /// of its round; a lower one needs more rounds for the same work. Default 4096.
    pub messages_per_turn_max: usize,
    /// Maximum machines in one round. A higher value completes more at once but holds each for
    /// longer. Default 256.
    pub machines_per_round_max: usize,
    /// Maximum messages queued for one machine. Default 40960.
    pub messages_per_mailbox_max: usize,
    /// Called for each panic on the panicking thread, after the process's panic hook and before
    /// anything is dropped. It must not panic. When it returns, the machines of the interrupted
    /// round are dropped and the others continue: see [`Panicked::lost`]. An owner that cannot
    /// tolerate that must exit the process here.
    pub on_panic: Option<PanicHandler>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            threads: 2,
            messages_per_turn_max: 4096,
            machines_per_round_max: 256,
            messages_per_mailbox_max: 40_960,
            on_panic: None,
        }
    }
}

impl Config {
    pub(crate) fn at_least_one(mut self) -> Self {
        for limit in [
            &mut self.threads,
            &mut self.messages_per_turn_max,
            &mut self.machines_per_round_max,
            &mut self.messages_per_mailbox_max,
        ] {
            *limit = (*limit).max(1);
        }
        self
    }
}

/// A panic in a round, or in the destructor of a machine or message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Panicked {
    /// The id of the machine that was running or being dropped, or `None` if the round was being
    /// completed.
    pub id: Option<u64>,
    /// The panic message.
    pub message: String,
    /// The machines of the round, which are dropped. Their collected work cannot be completed after
    /// one was interrupted, and none may continue as if it had been.
    pub lost: Vec<u64>,
}
