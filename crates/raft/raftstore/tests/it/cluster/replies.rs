//! A `Reply` that records its callbacks in the transcript.

use std::sync::Arc;

use parking_lot::Mutex;
use raftstore::{Done, Rejection, Reply};

use super::{Transcript, show};

/// The outcome of a command, as its caller knows it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Waiting,
    Done(Done),
    Rejected(Rejection),
    /// The reply was dropped, so the outcome is undetermined.
    Unknown,
}

pub(super) struct Waiting {
    pub(super) name: String,
    pub(super) transcript: Transcript,
    pub(super) outcome: Arc<Mutex<Outcome>>,
}

impl Waiting {
    fn record(&self, what: &str) {
        self.transcript
            .lock()
            .push(format!("{}: {what}", self.name));
    }
}

impl Reply for Waiting {
    fn proposed(&mut self) {
        self.record("proposed");
    }

    fn committed(&mut self) {
        self.record("committed");
    }

    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>) {
        let outcome = match outcome {
            Ok(done) => Outcome::Done(done),
            Err(error) => Outcome::Rejected(error),
        };
        self.record(&show::outcome(&outcome));
        *self.outcome.lock() = outcome;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut outcome = self.outcome.lock();
        if *outcome == Outcome::Waiting {
            *outcome = Outcome::Unknown;
            self.transcript.lock().push(format!(
                "{}: {}",
                self.name,
                show::outcome(&Outcome::Unknown)
            ));
        }
    }
}
