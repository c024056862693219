//! Lets the transactions of one server that update the same key or queue run one at a time.
//!
//! Of the optimistic transactions on one key, all but one fail and start again. With turns, only
//! one for each server competes. No guarantee rests on them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Timer;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A transaction then goes ahead without its turn. The holder may wait for an unrelated key.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The turns of one keyspace.
pub(crate) struct KeyTurns {
    /// A key has an entry while a transaction has its turn or waits for it.
    queues: Mutex<BTreeMap<Vec<u8>, Queue>>,
    timer: Timer,
}

struct Queue {
    turn: Arc<Semaphore>,
    members: usize,
}

/// A place in the queue of a key. Dropping it passes the turn on.
pub(crate) struct Turn<'a> {
    turns: &'a KeyTurns,
    key: &'a [u8],
    permit: Option<OwnedSemaphorePermit>,
}

impl KeyTurns {
    pub(crate) fn new(timer: Timer) -> KeyTurns {
        KeyTurns {
            queues: Mutex::default(),
            timer,
        }
    }

    /// Waits for the earlier transactions on `key`. Returns `None` if they take too long.
    pub(crate) async fn take<'a>(&'a self, key: &'a [u8]) -> Option<Turn<'a>> {
        let semaphore = self.join(key);
        let mut turn = Turn {
            turns: self,
            key,
            permit: None,
        };

        let acquired = self.timer.timeout(WAIT_MAX, semaphore.acquire_owned());
        turn.permit = Some(acquired.await.ok()?.ok()?);
        Some(turn)
    }

    fn join(&self, key: &[u8]) -> Arc<Semaphore> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(key.to_vec()).or_insert_with(|| Queue {
            turn: Arc::new(Semaphore::new(1)),
            members: 0,
        });

        queue.members += 1;
        queue.turn.clone()
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queues = self.turns.queues.lock();
        let queue = queues.get_mut(self.key).expect("this turn is a member");

        queue.members -= 1;
        if queue.members == 0 {
            queues.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use runtime::Stepper;

    use super::*;

    #[test]
    fn transaction_waits_only_for_its_own_key_and_not_for_long() {
        let stepper = Stepper::new(1);
        let turns = KeyTurns::new(stepper.runtime().timer);

        let first = stepper.block_on(turns.take(b"counter")).unwrap();
        assert!(stepper.block_on(turns.take(b"other")).is_some());
        assert!(stepper.block_on(turns.take(b"counter")).is_none());

        let mut second = pin!(turns.take(b"counter"));
        assert!(second.as_mut().now_or_never().is_none());

        drop(first);
        assert!(stepper.block_on(second).is_some());
        assert!(turns.queues.lock().is_empty());
    }
}
