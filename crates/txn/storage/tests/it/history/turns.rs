//! Clients that take turns: between two requests of one client, others run whole transactions, but
//! no two requests are in flight at once. So the plan alone determines the reads and the conflicts,
//! in every mode.

use engine_traits::KvEngine;

use super::client::Open;
use super::{History, LISTS};

const TURNS: usize = 80;

impl<K: KvEngine> History<'_, K> {
    /// Appends to lists, by as many transactions at a time as there are clients.
    pub(super) async fn take_turns(&self) {
        let mut open: Vec<Option<Open>> = (0..self.modes.clients).map(|_| None).collect();
        for _ in 0..TURNS {
            let client = self.plan.below(self.modes.clients as u64) as usize;
            open[client] = match open[client].take() {
                None => Some(self.open()),
                Some(mine) if self.plan.chance(1, 4) => {
                    self.end(mine).await;
                    None
                }
                Some(mut mine) => {
                    let list = format!("l{}", self.plan.below(LISTS)).into_bytes();
                    let writes = self.plan.chance(3, 4);
                    // No other client would run while this one waits for a lock.
                    let is_taken = open.iter().flatten().any(|other| other.has_locked(&list));
                    let has_read = mine.txn.reads.iter().any(|read| read.key == list);
                    if !is_taken && !has_read {
                        self.append_to(&mut mine, list, writes).await;
                    }
                    Some(mine)
                }
            };
        }
        for mine in open.into_iter().flatten() {
            self.end(mine).await;
        }
    }

    async fn append_to(&self, open: &mut Open, list: Vec<u8>, writes: bool) {
        let read = self.clients.read(open, &list).await;
        let mut value = read.unwrap().unwrap_or_default();
        if writes {
            value.extend(format!("{},", open.txn.start).into_bytes());
            open.txn.writes.insert(list, value);
        }
    }

    async fn end(&self, mut open: Open) {
        open.txn.reported = self.clients.finish(&mut open).await;
        self.txns.borrow_mut().push(open.txn);
    }
}
