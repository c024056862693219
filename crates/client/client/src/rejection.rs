//! Why the cluster has rejected a call.
//!
//! kvproto has no field for these causes: a store reports them in the `abort` text of a key error,
//! or in a gRPC status. [`Rejection::parse`] reads that text once, and callers match the kind.

use security::REJECTION_WORDS;

/// The words that identify each kind in a message. The first match counts.
const KINDS_BY_WORDS: [(&str, RejectionKind); 5] = [
    (REJECTION_WORDS, RejectionKind::PermissionDenied),
    ("below the safe point", RejectionKind::BelowSafePoint),
    ("KeyTooLarge", RejectionKind::KeyTooLarge),
    ("max read size exceeded", RejectionKind::ReadTooLarge),
    ("too large", RejectionKind::TooLarge),
];

/// The cause and the message of an [`Error::Rejected`](crate::Error::Rejected).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    kind: RejectionKind,
    message: String,
}

/// The causes of a [`Rejection`] that a caller can react to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RejectionKind {
    /// The caller lacks the role for the call or for its keys.
    PermissionDenied,
    /// The timestamp is below the GC safe point.
    BelowSafePoint,
    /// A key exceeds the store's `storage.max-key-size`.
    KeyTooLarge,
    /// The response would exceed the size limit of a read.
    ReadTooLarge,
    /// A value or a request exceeds a size limit.
    TooLarge,
    /// Any other cause.
    Other,
}

impl Rejection {
    /// Finds the cause in the message of a store or of PD.
    #[must_use]
    pub fn parse(message: impl Into<String>) -> Rejection {
        let message = message.into();

        let mut kinds = KINDS_BY_WORDS.into_iter();
        let found = kinds.find(|(words, _)| message.contains(words));
        let kind = found.map_or(RejectionKind::Other, |(_, kind)| kind);

        Rejection { kind, message }
    }

    /// Returns the cause.
    #[must_use]
    pub fn kind(&self) -> RejectionKind {
        self.kind
    }

    /// Returns the message, which is for people and may change in any release.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}
