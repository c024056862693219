//! Bounds the memory that requests and unread responses hold.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Code, Result};

/// A number of bytes that many holders share. Clones share it too.
#[derive(Clone)]
pub(crate) struct MemoryBudget(Arc<Semaphore>);

/// Dropping it returns its bytes to the budget.
pub(crate) struct Reservation {
    _permits: OwnedSemaphorePermit,
}

impl MemoryBudget {
    pub(crate) fn new(bytes: usize) -> MemoryBudget {
        MemoryBudget(Arc::new(Semaphore::new(bytes)))
    }

    /// Never waits, so that an overloaded server responds quickly.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);

        match self.0.clone().try_acquire_many_owned(permits) {
            Ok(permits) => Ok(Reservation { _permits: permits }),
            Err(_) => Err(Code::TooManyRequests
                .because("too many requests and unread responses are in flight")),
        }
    }

    /// Returns a body that counts until the client has read it.
    pub(crate) fn body(&self, bytes: Vec<u8>) -> Result<Body> {
        Ok(self.reserve(bytes.len())?.into_body(bytes))
    }
}

struct ReservedBytes {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Reservation {
    /// Keeps the reservation until the client has read `bytes`.
    pub(crate) fn into_body(self, bytes: Vec<u8>) -> Body {
        let reserved = ReservedBytes {
            bytes,
            _reservation: self,
        };
        Bytes::from_owner(reserved).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_body_counts_against_the_budget() {
        let budget = MemoryBudget::new(100);

        let unread = budget.body(vec![0; 60]).unwrap();
        let rejection = budget.body(vec![0; 60]).unwrap_err();
        assert_eq!(rejection.code, Code::TooManyRequests);

        drop(unread);
        assert!(budget.body(vec![0; 100]).is_ok());
    }
}
