//! The rounds of a polling thread.
//!
//! 1. The thread parks until machines are ready. At most as many as are ready then join the round,
//!    so later arrivals do not delay them.
//! 2. It takes them one at a time from the front of the queue and runs their turns. Idle threads do
//!    the same, so no machine waits for a busy thread while another is idle.
//! 3. The poller completes the work collected in all the turns at once.
//! 4. The machines return to their mailboxes. One with more work is queued behind all that became
//!    ready meanwhile, so the others get their turns however many messages it receives.
//! 5. The thread yields to the runtime once, so that a shutdown gets through under any load.
//!
//! Under a stepper it also yields after each turn. Rounds of several threads therefore overlap, and
//! a shutdown may come between a turn and its completion, as in a crash.
//!
//! A panic aborts the round: the poller may hold half of a machine's work, so the collected work is
//! never completed. The poller and all machines that had their turn are dropped.

use std::{
    any::Any,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    task::Poll,
    thread,
};

use runtime::panic_message;

use crate::{
    Held, Machine, Panicked, Poller, Turn,
    mailbox::{After, Mailbox},
    system::{Core, End},
};

/// A polling thread, as long as its task exists.
pub(crate) struct Worker<M: Machine> {
    core: Arc<Core<M>>,
    /// Its number among the threads.
    thread: usize,
    poller: Box<dyn Poller<M>>,
    /// The machines of the current round, in the order of their turns.
    round: Vec<Held<M>>,
    /// The last field: everything above is dropped before the end.
    _end: Arc<End<M>>,
}

impl<M: Machine> Worker<M> {
    pub(crate) fn new(core: Arc<Core<M>>, thread: usize, end: Arc<End<M>>) -> Self {
        Self {
            poller: core.new_poller(thread),
            core,
            thread,
            round: Vec::new(),
            _end: end,
        }
    }

    /// Polls machines until it is dropped.
    pub(crate) async fn work(mut self) {
        let core = self.core.clone();
        core.threads.lock().push(thread::current().id());
        loop {
            let waiting = core.ready.wait(self.thread).await;
            let machines_max = waiting.min(core.config.machines_per_round_max);
            for _ in 0..core.order.amount(machines_max) {
                let Some(mailbox) = core.ready.pop(&core.order) else {
                    break;
                };
                self.take_turn(mailbox);
                if core.stepper.is_some() {
                    yield_now().await;
                }
            }
            self.complete_round();
            yield_now().await;
        }
    }

    /// Takes a machine into the round and gives it its turn.
    fn take_turn(&mut self, mailbox: Arc<Mailbox<M>>) {
        let messages_max = self.core.config.messages_per_turn_max;
        let Some((mut machine, mut messages)) = mailbox.take(messages_max, &self.core.order) else {
            return;
        };
        let id = mailbox.id();
        let poller = &mut self.poller;
        let turn = catch_unwind(AssertUnwindSafe(|| {
            poller.handle(id, &mut machine, &mut messages)
        }));
        self.round.push(Held {
            machine,
            turn: *turn.as_ref().unwrap_or(&Turn::Finished),
            messages,
            mailbox,
        });
        if let Err(payload) = turn {
            self.break_round(Some(id), payload.as_ref());
        }
    }

    fn complete_round(&mut self) {
        if self.round.is_empty() {
            return;
        }
        let Self { poller, round, .. } = self;
        match catch_unwind(AssertUnwindSafe(|| poller.end_round(round))) {
            Ok(()) => self.give_back(),
            Err(payload) => self.break_round(None, payload.as_ref()),
        }
    }

    fn give_back(&mut self) {
        let mut waiting = Vec::new();
        for held in self.round.drain(..) {
            let mailbox = held.mailbox;
            match mailbox.give_back(held.machine, held.messages, held.turn) {
                After::Idle => {}
                After::Waiting => waiting.push(mailbox),
                After::Gone(remains) => self.core.discard(mailbox.id(), remains),
            }
        }
        self.core.ready.push_after_round(waiting);
    }

    fn break_round(&mut self, id: Option<u64>, payload: &(dyn Any + Send)) {
        self.core.report(&Panicked {
            id,
            message: panic_message(payload),
            lost: self.round.iter().map(Held::id).collect(),
        });
        self.lose_round();
        self.poller = self.core.new_poller(self.thread);
    }

    /// Drops the machines of a round that is never completed.
    fn lose_round(&mut self) {
        for held in &mut self.round {
            held.turn = Turn::Finished;
        }
        self.give_back();
    }
}

impl<M: Machine> Drop for Worker<M> {
    fn drop(&mut self) {
        self.lose_round();
    }
}

/// Yields to the runtime.
async fn yield_now() {
    let mut has_given_way = false;
    poll_fn(|cx| {
        if has_given_way {
            return Poll::Ready(());
        }
        has_given_way = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
