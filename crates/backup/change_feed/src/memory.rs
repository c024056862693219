//! The memory quota that the consumers of a store share.
//!
//! One consumer may use a quarter of it. Once the whole quota is used, only those below an equal
//! share get more. So consumers that never read cannot starve one that does.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// One consumer may use the quota divided by this.
const SHARES: usize = 4;

#[derive(Default)]
pub(crate) struct Quota {
    limit_bytes: AtomicUsize,
    used_bytes: AtomicUsize,
    accounts: AtomicUsize,
}

impl Quota {
    pub(crate) fn set_limit(&self, bytes: usize) {
        self.limit_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }
}

/// The memory of one consumer.
pub(crate) struct Account {
    quota: Arc<Quota>,
    used_bytes: AtomicUsize,
}

impl Account {
    pub(crate) fn open(quota: &Arc<Quota>) -> Arc<Account> {
        quota.accounts.fetch_add(1, Ordering::Relaxed);

        Arc::new(Account {
            quota: quota.clone(),
            used_bytes: AtomicUsize::new(0),
        })
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    fn admits(&self, bytes: usize) -> bool {
        let quota = &self.quota;
        let limit = quota.limit_bytes.load(Ordering::Relaxed);
        let equal_share = limit / quota.accounts.load(Ordering::Relaxed);

        let own = self.used_bytes() + bytes;
        let total = quota.used_bytes() + bytes;
        own <= limit / SHARES && (total <= limit || own <= equal_share)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.quota.accounts.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The consumer has no memory left.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QuotaExceeded;

/// Bytes of an account, which return to it when this is dropped.
pub(crate) struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn empty(account: &Arc<Account>) -> Charge {
        Charge {
            account: account.clone(),
            bytes: 0,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_account_half_used(&self) -> bool {
        !self.account.admits(self.account.used_bytes())
    }

    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), QuotaExceeded> {
        let account = &self.account;
        if !account.admits(bytes) {
            return Err(QuotaExceeded);
        }

        account.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        account.quota.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
        Ok(())
    }

    pub(crate) fn shrink(&mut self, bytes: usize) {
        assert!(
            bytes <= self.bytes,
            "more memory is returned than was charged"
        );

        let account = &self.account;
        account.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
        account.quota.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.bytes -= bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota_of(bytes: usize) -> Arc<Quota> {
        let quota = Arc::new(Quota::default());
        quota.set_limit(bytes);
        quota
    }

    #[test]
    fn one_consumer_gets_a_quarter() {
        let quota = quota_of(400);
        let mut charge = Charge::empty(&Account::open(&quota));

        assert_eq!(charge.grow(100), Ok(()));
        assert_eq!(charge.grow(1), Err(QuotaExceeded));

        drop(charge);
        assert_eq!(quota.used_bytes(), 0);
    }

    #[test]
    fn consumers_that_use_the_whole_quota_leave_another_its_share() {
        let quota = quota_of(400);
        let mut stalled = [(); 4].map(|()| Charge::empty(&Account::open(&quota)));
        for charge in &mut stalled {
            charge.grow(100).unwrap();
        }

        let mut reader = Charge::empty(&Account::open(&quota));
        assert_eq!(reader.grow(80), Ok(()));
        assert_eq!(reader.grow(1), Err(QuotaExceeded));
    }
}
