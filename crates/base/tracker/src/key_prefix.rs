//! A key prefix stored without allocating, because a request records its key before it is known
//! whether the key will be logged. It must never be used as the key itself.

/// Maximum prefix length: a TiDB row key with its handle, plus a margin.
const KEPT_MAX: usize = 40;

/// A prefix of a key, and the length of the key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeyPrefix {
    kept: [u8; KEPT_MAX],
    len: usize,
}

/// The prefix of the empty key.
impl Default for KeyPrefix {
    fn default() -> Self {
        Self::of(&[])
    }
}

impl KeyPrefix {
    /// Returns the prefix of `key`.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        let mut kept = [0; KEPT_MAX];
        let count = key.len().min(KEPT_MAX);
        kept[..count].copy_from_slice(&key[..count]);
        Self {
            kept,
            len: key.len(),
        }
    }

    /// Returns the stored prefix.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.kept[..self.len.min(KEPT_MAX)]
    }

    /// Returns the length of the full key.
    #[must_use]
    pub fn key_len(&self) -> usize {
        self.len
    }
}

/// Omits the bytes, which must be logged through the redacting wrapper.
impl std::fmt::Debug for KeyPrefix {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeyPrefix({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_keys_are_truncated() {
        for len in [0, 1, KEPT_MAX, KEPT_MAX + 1, 5000] {
            let key = vec![7; len];
            let prefix = KeyPrefix::of(&key);
            assert_eq!(prefix.key_len(), len);
            assert_eq!(prefix.bytes(), &key[..len.min(KEPT_MAX)]);
        }
        assert_eq!(
            format!("{:?}", KeyPrefix::of(b"secret")),
            "KeyPrefix(6 bytes)"
        );
    }
}
