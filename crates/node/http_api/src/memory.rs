//! Charges the memory of a request to the API's quota, until the client has read the response.
//!
//! All charges of a request add up in one reservation. A share lets its only reservation exceed it,
//! so a caller with a small share can still read the largest value.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use parking_lot::Mutex;
use runtime::quota::{Quota, Reservation};
use serde::Serialize;

use crate::error::{Code, Result};
use crate::wire;

/// The memory of one request. Clones share it.
#[derive(Clone)]
pub(crate) struct RequestMemory {
    total: Arc<Mutex<Reservation>>,
    bytes_max: usize,
}

/// A part of a request's memory. Dropping it returns its bytes to the quota.
pub(crate) struct Charge {
    memory: RequestMemory,
    bytes: usize,
}

impl RequestMemory {
    /// The request may take up to `bytes_max` from `share`.
    pub(crate) fn new(share: &Quota, bytes_max: usize) -> RequestMemory {
        RequestMemory {
            total: Arc::new(Mutex::new(Reservation::empty(share))),
            bytes_max,
        }
    }

    /// Never waits, so that an overloaded server responds quickly.
    pub(crate) fn charge(&self, bytes: usize) -> Result<Charge> {
        let mut charge = Charge {
            memory: self.clone(),
            bytes: 0,
        };

        charge.grow(bytes)?;
        Ok(charge)
    }

    /// Returns a body that counts until the client has read it.
    pub(crate) fn body(&self, bytes: Vec<u8>) -> Result<Body> {
        Ok(self.charge(bytes.len())?.into_body(bytes))
    }

    /// Charges the body that `document` will be, without allocating it. Escapes can make a body six
    /// times as long as its keys and values.
    pub(crate) fn charge_json(&self, document: &impl Serialize) -> Result<Charge> {
        let newline_bytes = 1;
        self.charge(wire::json_bytes(document) + newline_bytes)
    }
}

impl Charge {
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        let bytes_max = self.memory.bytes_max;
        let mut total = self.memory.total.lock();

        // No retry would succeed, so this is not a 429.
        if total.bytes() + bytes > bytes_max {
            return Err(Code::TooLarge.because(format!(
                "a request and its escaped response may take {bytes_max} bytes of memory on this \
                 server; read fewer keys at once, or raise memory-usage-limit"
            )));
        }

        total.grow(bytes).map_err(|exceeded| {
            Code::TooManyRequests.because(format!(
                "too many requests and unread responses are in flight: {exceeded}"
            ))
        })?;

        self.bytes += bytes;
        Ok(())
    }

    /// Grows the charge to `bytes`, unless it is that large already.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<()> {
        match bytes > self.bytes {
            true => self.grow(bytes - self.bytes),
            false => Ok(()),
        }
    }

    /// Serializes the document for which [`RequestMemory::charge_json`] has made this charge.
    pub(crate) fn into_json_body(self, document: &impl Serialize) -> Body {
        let mut json = Vec::with_capacity(self.bytes);
        wire::write_json_line(&mut json, document);

        self.into_body(json)
    }

    /// Keeps the charge until the client has read `bytes`.
    fn into_body(self, bytes: Vec<u8>) -> Body {
        let charged = ChargedBytes {
            bytes,
            _charge: self,
        };
        Bytes::from_owner(charged).into()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.total.lock().shrink(self.bytes);
    }
}

struct ChargedBytes {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Data;

    #[test]
    fn unread_body_counts_against_the_quota() {
        let quota = Quota::root("api", 100);
        let request = || RequestMemory::new(&quota, 100);

        let unread = request().body(vec![0; 60]).unwrap();
        let rejection = request().body(vec![0; 60]).unwrap_err();
        assert_eq!(rejection.code, Code::TooManyRequests);

        drop(unread);
        assert!(request().body(vec![0; 100]).is_ok());
    }

    #[test]
    fn response_counts_with_its_escapes() {
        let quota = Quota::root("api", 1000);
        let memory = RequestMemory::new(&quota, 1000);
        let value = Data(vec![1; 100]);

        let unread = memory.charge_json(&value).unwrap().into_json_body(&value);
        assert_eq!(quota.used(), 100 * r"\u0001".len() + "\"\"\n".len());

        drop(unread);
        assert_eq!(quota.used(), 0);
    }

    #[test]
    fn lone_request_may_exceed_its_share_but_not_its_own_limit() {
        let quota = Quota::root("api", 100);
        let share = quota.share("client", 25);
        let memory = RequestMemory::new(&share, 75);

        let _request = memory.charge(10).unwrap();
        let _response = memory.charge(65).unwrap();
        assert_eq!(memory.body(vec![0]).unwrap_err().code, Code::TooLarge);

        let second = RequestMemory::new(&share, 75).body(vec![0]);
        assert_eq!(second.unwrap_err().code, Code::TooManyRequests);
    }
}
