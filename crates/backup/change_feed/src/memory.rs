//! How the consumers of a store share the memory quota of its feeds.
//!
//! One consumer may use a quarter of it. Once the whole quota is used, only those below an equal
//! share get more. So consumers that never read cannot starve one that does.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use runtime::quota::{Quota, Reservation};

/// One consumer may use the quota divided by this.
const SHARES: usize = 4;

/// The quota of all consumers, and their number.
pub(crate) struct Accounts {
    quota: Quota,
    open_count: AtomicUsize,
    next_id: AtomicUsize,
}

impl Accounts {
    pub(crate) fn new(quota: Quota) -> Arc<Accounts> {
        Arc::new(Accounts {
            quota,
            open_count: AtomicUsize::new(0),
            next_id: AtomicUsize::new(0),
        })
    }

    fn share_bytes(&self) -> usize {
        self.quota.capacity() / SHARES
    }

    /// Divides what the consumers can get now. That is less than the capacity of their quota while
    /// other components fill one of its ancestors.
    fn equal_share_bytes(&self) -> usize {
        let attainable_bytes = self.quota.used() + self.quota.available();

        attainable_bytes.min(self.quota.capacity()) / self.open_count.load(Ordering::Relaxed)
    }
}

/// The memory of one consumer.
pub(crate) struct Account {
    accounts: Arc<Accounts>,
    share: Quota,
}

impl Account {
    pub(crate) fn open(accounts: &Arc<Accounts>) -> Arc<Account> {
        accounts.open_count.fetch_add(1, Ordering::Relaxed);

        // Consumers choose their own names, and two may choose the same.
        let id = accounts.next_id.fetch_add(1, Ordering::Relaxed);
        let holder = format!("consumer {id}");

        Arc::new(Account {
            accounts: accounts.clone(),
            share: accounts.quota.share(&holder, accounts.share_bytes()),
        })
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.share.used()
    }

    /// Makes the share follow a new capacity of the quota.
    pub(crate) fn resize(&self) {
        self.share.set_capacity(self.accounts.share_bytes());
    }

    fn admits(&self, bytes: usize) -> bool {
        let own_bytes = self.used_bytes() + bytes;

        bytes <= self.share.available() || own_bytes <= self.guaranteed_bytes()
    }

    /// Returns what the consumer may hold even if the quota is full.
    fn guaranteed_bytes(&self) -> usize {
        self.accounts.equal_share_bytes().min(self.share.capacity())
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.accounts.open_count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The consumer has no memory left.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QuotaExceeded;

/// Bytes of an account, which return to it when this is dropped.
pub(crate) struct Charge {
    account: Arc<Account>,
    reservation: Reservation,
}

impl Charge {
    pub(crate) fn empty(account: &Arc<Account>) -> Charge {
        Charge {
            account: account.clone(),
            reservation: Reservation::empty(&account.share),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.reservation.bytes()
    }

    pub(crate) fn is_account_half_used(&self) -> bool {
        !self.account.admits(self.account.used_bytes())
    }

    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), QuotaExceeded> {
        if !self.account.admits(bytes) {
            return Err(QuotaExceeded);
        }

        // The account has decided, and its guarantee may exceed the quota.
        self.reservation.force_grow(bytes);
        Ok(())
    }

    pub(crate) fn shrink(&mut self, bytes: usize) {
        assert!(
            bytes <= self.bytes(),
            "more memory is returned than was charged"
        );

        self.reservation.shrink(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts_within(bytes: usize) -> Arc<Accounts> {
        Accounts::new(Quota::root("feeds", bytes))
    }

    #[test]
    fn one_consumer_gets_a_quarter() {
        let accounts = accounts_within(400);
        let mut charge = Charge::empty(&Account::open(&accounts));

        assert_eq!(charge.grow(100), Ok(()));
        assert_eq!(charge.grow(1), Err(QuotaExceeded));

        drop(charge);
        assert_eq!(accounts.quota.used(), 0);
    }

    #[test]
    fn consumers_that_use_the_whole_quota_leave_another_its_share() {
        let accounts = accounts_within(400);
        let mut stalled = [(); 4].map(|()| Charge::empty(&Account::open(&accounts)));
        for charge in &mut stalled {
            charge.grow(100).unwrap();
        }

        let mut reader = Charge::empty(&Account::open(&accounts));
        assert_eq!(reader.grow(80), Ok(()));
        assert_eq!(reader.grow(1), Err(QuotaExceeded));
    }

    #[test]
    fn consumer_gets_only_what_the_process_has_left() {
        let process = Quota::root("process", 400);
        let accounts = Accounts::new(process.child("feeds", 400));
        let _of_others = process.reserve(350).unwrap();

        let mut charge = Charge::empty(&Account::open(&accounts));
        assert_eq!(charge.grow(50), Ok(()));
        assert_eq!(charge.grow(1), Err(QuotaExceeded));
    }
}
