//! An HTTP error response. PD tells its causes apart only by their messages, so the message is
//! parsed here, once.

use std::fmt;

use security::REJECTION_WORDS;

/// The words that identify each cause in a message. The first match counts.
const CAUSES_BY_WORDS: [(&str, Cause); 11] = [
    (REJECTION_WORDS, Cause::PermissionDenied),
    ("failed to forward to the PD leader", Cause::LeaderGone),
    ("this PD is fenced", Cause::Fenced),
    ("not bootstrapped", Cause::NotBootstrapped),
    ("404 page not found", Cause::NoSuchRoute),
    ("has another operator", Cause::RegionHasOperator),
    ("is unreachable", Cause::LastHeartbeat),
    ("has no leader", Cause::LastHeartbeat),
    ("no live quorum", Cause::LastHeartbeat),
    ("conf change is in progress", Cause::LastHeartbeat),
    ("has just changed", Cause::LastHeartbeat),
];

/// The causes that a command reacts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    PermissionDenied,
    /// The member's leader has just failed. An election follows.
    LeaderGone,
    /// PD has no leader by intent, because the cluster moves to another PD.
    Fenced,
    /// No store has joined yet.
    NotBootstrapped,
    NoSuchRoute,
    RegionHasOperator,
    /// The last heartbeats rule the operator out. They can outlast the problem: `status` probes the
    /// stores, and so finds a restarted one healthy before the other stores report it.
    LastHeartbeat,
    Other,
}

/// An HTTP error response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// The HTTP status code.
    pub(crate) code: u16,
    pub(crate) cause: Cause,
    pub(crate) message: String,
}

impl Rejection {
    pub(crate) fn parse(code: u16, body: String) -> Rejection {
        // Most error bodies are a JSON string.
        let message: String = serde_json::from_str(&body).unwrap_or(body);

        let mut causes = CAUSES_BY_WORDS.into_iter();
        let found = causes.find(|(words, _)| message.contains(words));

        Rejection {
            code,
            cause: found.map_or(Cause::Other, |(_, cause)| cause),
            message,
        }
    }

    /// Returns an error whose message begins with `context`, and whose cause [`Cause::of`] finds.
    pub(crate) fn into_error(self, context: &str) -> anyhow::Error {
        let message = format!("{context}: {}", self.message);
        anyhow::Error::msg(Rejection { message, ..self })
    }
}

impl Cause {
    /// Returns the cause of an error that [`Rejection::into_error`] has made.
    pub(crate) fn of(error: &anyhow::Error) -> Cause {
        let rejection = error.downcast_ref::<Rejection>();
        rejection.map_or(Cause::Other, |rejection| rejection.cause)
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
