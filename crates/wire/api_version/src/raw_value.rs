//! A raw value and its metadata.

/// A raw value and its metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawValue<T> {
    /// The value that the client wrote.
    pub user_value: T,
    /// Expiry time in seconds since the Unix epoch; `None` means never.
    pub expire_ts: Option<u64>,
    /// Whether this is a tombstone. Only formats with versions have them.
    pub is_delete: bool,
}

impl<T> RawValue<T> {
    /// Creates a value that never expires.
    pub const fn new(user_value: T) -> Self {
        Self {
            user_value,
            expire_ts: None,
            is_delete: false,
        }
    }

    /// Returns whether the value is visible at `now_secs`.
    pub fn is_visible(&self, now_secs: u64) -> bool {
        !self.is_delete && self.expire_ts.is_none_or(|expire| expire > now_secs)
    }
}
