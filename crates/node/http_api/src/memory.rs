//! Bounds the memory that requests and unread responses hold.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Code, Result};
use crate::shares::Share;

/// A number of bytes that many holders share. Clones share it too.
#[derive(Clone)]
pub(crate) struct MemoryBudget {
    of_server: Arc<Semaphore>,
    of_caller: Option<Arc<Semaphore>>,
}

/// Dropping it returns its bytes to the budget.
pub(crate) struct Reservation {
    _of_server: OwnedSemaphorePermit,
    _of_caller: Option<OwnedSemaphorePermit>,
}

impl MemoryBudget {
    pub(crate) fn new(bytes: usize) -> MemoryBudget {
        MemoryBudget {
            of_server: Arc::new(Semaphore::new(bytes)),
            of_caller: None,
        }
    }

    /// Returns the same budget for a caller that may also have a share.
    pub(crate) fn within(&self, share: Option<&Share>) -> MemoryBudget {
        MemoryBudget {
            of_server: self.of_server.clone(),
            of_caller: share.map(|share| share.bytes.clone()),
        }
    }

    /// Never waits, so that an overloaded server responds quickly.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation> {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);

        let take = |budget: &Arc<Semaphore>| {
            budget.clone().try_acquire_many_owned(permits).map_err(|_| {
                Code::TooManyRequests
                    .because("too many requests and unread responses are in flight")
            })
        };

        Ok(Reservation {
            _of_caller: self.of_caller.as_ref().map(take).transpose()?,
            _of_server: take(&self.of_server)?,
        })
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
