//! A snapshot isolation checker for list-append histories, based only on what the clients observed.
//!
//! Each transaction appends its own number, so a list shows its writers in order, and a read shows
//! between which two writes it took place. Snapshot isolation forbids every dependency cycle
//! without two adjacent anti-dependencies (reads that missed a write). Real-time order is a
//! dependency too: a transaction that begins after another one has ended comes after it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{LogicalClock, Outcome};

/// One transaction. Times are those of its history's clock.
#[derive(Clone, Debug, Default)]
struct Transaction {
    /// A time before the transaction got its start timestamp.
    began: u64,
    /// When the client learned that the transaction had committed, or finished its reads.
    ended: Option<u64>,
    /// The outcome of the transaction.
    outcome: Outcome,
    /// The lists that the transaction read, with the contents that it saw.
    reads: BTreeMap<usize, Vec<u64>>,
    /// The lists to which the transaction appended its number.
    appends: BTreeSet<usize>,
}

/// All transactions, by number.
type Transactions = BTreeMap<u64, Transaction>;

/// What the clients of the list-append workload have done and seen.
#[derive(Debug, Default)]
pub struct History {
    transactions: Transactions,
    clock: LogicalClock,
}

impl History {
    /// Records the start of a transaction, before it gets its start timestamp. Returns the number
    /// that it appends.
    pub fn begin(&mut self) -> u64 {
        let number = self.transactions.len() as u64;
        let transaction = Transaction {
            began: self.clock.next(),
            ..Transaction::default()
        };

        self.transactions.insert(number, transaction);
        number
    }

    /// Records that a transaction has found `contents` in a list.
    pub fn read(&mut self, number: u64, list: usize, contents: Vec<u64>) {
        self.transaction(number).reads.insert(list, contents);
    }

    /// Records that a transaction is about to commit its number to a list.
    pub fn append(&mut self, number: u64, list: usize) {
        self.transaction(number).appends.insert(list);
    }

    /// Records what the client has learned of a transaction's commit.
    pub fn end(&mut self, number: u64, outcome: Outcome) {
        let now = self.clock.next();
        let transaction = self.transaction(number);

        transaction.ended = Some(now);
        transaction.outcome = outcome;
    }

    /// Forgets the reads of a pessimistic transaction that is not known to have committed. It has
    /// read each list at a different time, so they need not be of one snapshot.
    pub fn forget_reads(&mut self, number: u64) {
        self.transaction(number).reads.clear();
    }

    /// Checks the history against the final contents of the lists. Returns the first anomaly.
    pub fn anomaly(&self, lists: &[Vec<u64>]) -> Option<String> {
        anomaly(&self.transactions, lists)
    }

    fn transaction(&mut self, number: u64) -> &mut Transaction {
        self.transactions.get_mut(&number).unwrap()
    }
}

fn anomaly(history: &Transactions, lists: &[Vec<u64>]) -> Option<String> {
    (lists.iter().enumerate())
        .find_map(|(which, list)| wrong_entry(history, which, list))
        .or_else(|| {
            history
                .iter()
                .find_map(|(number, it)| wrong_transaction(*number, it, lists))
        })
        .or_else(|| cycle(history, lists))
}

fn wrong_entry(history: &Transactions, which: usize, list: &[u64]) -> Option<String> {
    let mut seen = BTreeSet::new();
    list.iter().find_map(|number| {
        let appended = history.get(number).filter(|it| it.appends.contains(&which));
        match appended.map(|it| it.outcome) {
            None => Some(format!(
                "list {which} has {number}, which no transaction appended"
            )),
            Some(Outcome::Failed) => Some(format!("list {which} has {number}, which failed")),
            _ if !seen.insert(number) => Some(format!("list {which} has {number} twice")),
            _ => None,
        }
    })
}

fn wrong_transaction(number: u64, it: &Transaction, lists: &[Vec<u64>]) -> Option<String> {
    let holds = |which: &&usize| lists[**which].contains(&number);
    let found = it.appends.iter().filter(holds).count();
    if found < it.appends.len() && (found > 0 || it.outcome == Outcome::Committed) {
        let all = it.appends.len();
        return Some(format!("{number} is in {found} of its {all} lists"));
    }
    // The reads of a failed transaction must be valid too.
    it.reads.iter().find_map(|(which, read)| {
        let list = &lists[*which];
        (!list.starts_with(read))
            .then(|| format!("{number} found {read:?} in list {which}, which became {list:?}"))
    })
}

/// The successors of each transaction. The flag marks an anti-dependency: the transaction missed a
/// write of that successor.
type After = BTreeMap<u64, BTreeSet<(u64, bool)>>;

fn relations(history: &Transactions, lists: &[Vec<u64>]) -> After {
    let mut after = After::new();
    let mut relate = |one: u64, other: u64, missed: bool| {
        if one != other {
            after.entry(one).or_default().insert((other, missed));
        }
    };
    for list in lists {
        for pair in list.windows(2) {
            relate(pair[0], pair[1], false);
        }
    }
    for (number, it) in history {
        for (which, read) in &it.reads {
            if let Some(last) = read.last() {
                relate(*last, *number, false);
            }
            if let Some(missed) = lists[*which].get(read.len()) {
                relate(*number, *missed, true);
            }
        }
        // Only a committed transaction is ordered before those that begin later.
        let Some(ended) = it.ended.filter(|_| it.outcome == Outcome::Committed) else {
            continue;
        };
        for (later, _) in history.iter().filter(|(_, later)| ended < later.began) {
            relate(*number, *later, false);
        }
    }
    after
}

/// Searches for a dependency cycle, never following two anti-dependencies in a row.
fn cycle(history: &Transactions, lists: &[Vec<u64>]) -> Option<String> {
    let after = relations(history, lists);
    let next = |(number, missed): (u64, bool)| {
        let known = after.get(&number).into_iter().flatten().copied();
        known.filter(move |(_, misses)| !(missed && *misses))
    };
    let mut done = BTreeSet::new();
    for start in history.keys().map(|number| (*number, false)) {
        let mut path = vec![(start, next(start).collect::<Vec<_>>())];
        while let Some((at, left)) = path.last_mut() {
            let Some(to) = left.pop() else {
                done.insert(*at);
                path.pop();
                continue;
            };
            if let Some(from) = path.iter().position(|(known, _)| *known == to) {
                let members: Vec<_> = path[from..].iter().map(|((number, _), _)| number).collect();
                return Some(format!("each of {members:?} comes after the one before it"));
            }
            if !done.contains(&to) {
                path.push((to, next(to).collect()));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a committed transaction from its begin and end times, its reads and its appends.
    fn one(times: (u64, u64), reads: &[(usize, &[u64])], appends: &[usize]) -> Transaction {
        Transaction {
            began: times.0,
            ended: Some(times.1),
            outcome: Outcome::Committed,
            reads: reads
                .iter()
                .map(|(which, read)| (*which, read.to_vec()))
                .collect(),
            appends: appends.iter().copied().collect(),
        }
    }

    fn check(transactions: &[Transaction], lists: &[&[u64]]) -> Option<String> {
        let numbered = transactions.iter().enumerate();
        let history = numbered
            .map(|(number, it)| (number as u64, it.clone()))
            .collect();
        let lists: Vec<_> = lists.iter().map(|list| list.to_vec()).collect();
        anomaly(&history, &lists)
    }

    #[test]
    fn write_skew_is_allowed() {
        let skewed = [
            one((0, 9), &[(0, &[]), (1, &[])], &[0]),
            one((0, 9), &[(0, &[]), (1, &[])], &[1]),
        ];
        assert_eq!(check(&skewed, &[&[0], &[1]]), None);
    }

    #[test]
    fn a_lost_update_is_found() {
        let lost = [
            one((0, 9), &[(0, &[])], &[0]),
            one((0, 9), &[(0, &[])], &[0]),
        ];
        assert!(check(&lost, &[&[0, 1]]).unwrap().contains("comes after"));
    }

    #[test]
    fn long_fork_is_found() {
        let torn = [
            one((0, 9), &[], &[0]),
            one((0, 9), &[], &[1]),
            one((0, 9), &[(0, &[0]), (1, &[])], &[]),
            one((0, 9), &[(0, &[]), (1, &[1])], &[]),
        ];
        assert!(check(&torn, &[&[0], &[1]]).is_some());
    }

    #[test]
    fn stale_read_after_a_commit_is_found() {
        let late = [one((0, 1), &[], &[0]), one((2, 3), &[(0, &[])], &[])];
        assert!(check(&late, &[&[0]]).is_some());
        let at_once = [one((0, 2), &[], &[0]), one((1, 3), &[(0, &[])], &[])];
        assert_eq!(check(&at_once, &[&[0]]), None);
    }

    #[test]
    fn partial_commit_is_found() {
        let unknown = Transaction {
            outcome: Outcome::Unknown,
            ..one((0, 9), &[], &[0, 1])
        };
        let failed = Transaction {
            outcome: Outcome::Failed,
            ..unknown.clone()
        };
        let lists: [(&[&[u64]], bool); 3] = [
            (&[&[0], &[0]], true),
            (&[&[], &[]], true),
            (&[&[0], &[]], false),
        ];
        for (lists, right) in lists {
            assert_eq!(
                check(std::slice::from_ref(&unknown), lists).is_none(),
                right
            );
        }
        assert!(check(&[failed], &[&[0], &[0]]).unwrap().contains("failed"));
        assert!(check(&[], &[&[3]]).unwrap().contains("no transaction"));
    }
}
