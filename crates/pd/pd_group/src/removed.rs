//! Why the group has rejected or removed this member.

/// The rejection message for a removed member. Other releases recognize it by these words.
pub(crate) const REMOVED: &str =
    "it was removed from the cluster; to join again, start it with an empty data directory";

/// Why a server is no member of the group.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// It was a member, and its id is never accepted again.
    Removed,
    /// It has committed entries that the leader lacks.
    LostWrites,
    /// It may not join, or its metadata is damaged, for this reason.
    Other(String),
}

impl Rejection {
    /// Parses the leader's response to a registration, which has only a message.
    pub(crate) fn from_wire(message: &str) -> Rejection {
        match message {
            REMOVED => Rejection::Removed,
            other => Rejection::Other(other.to_owned()),
        }
    }
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Rejection::Removed => REMOVED,
            Rejection::LostWrites => "the PD leader lacks its committed entries",
            Rejection::Other(reason) => reason,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_is_recognized_by_its_recorded_message() {
        let recorded = "it was removed from the cluster; to join again, start it with an empty \
                        data directory";

        assert_eq!(Rejection::from_wire(recorded), Rejection::Removed);
    }
}
