//! Recognizes that the group has rejected or removed this member, so that its process can continue
//! without an embedded PD.

use engine_traits::KvEngine;
use pd::Error;

use crate::{directory, records};

/// The rejection message for a removed member. Other releases recognize it by these words.
pub(crate) const REMOVED: &str =
    "it was removed from the cluster; to join again, start it with an empty data directory";

/// The rejection message for a new member when the group is full.
pub(crate) const GROUP_FULL: &str = "no more are wanted";

/// Why a server is no member of the group.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// It was a member, and its id is never accepted again.
    Removed,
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
            Rejection::Other(reason) => reason,
        })
    }
}

/// Returns the client URLs of the other members recorded in `metadata`, if `error` says that this
/// member was removed or that the group is full. Returns `None` for any other start-up error.
pub fn others_if_removed(error: &Error, metadata: &impl KvEngine) -> Option<Vec<String>> {
    let error = error.to_string();
    if !error.contains(REMOVED) && !error.contains(GROUP_FULL) {
        return None;
    }
    let identity = directory::identity(metadata).ok()??;
    let known = records::all(metadata).ok()?.into_iter();
    let others = known.filter(|it| it.get_member_id() != identity.member_id);
    let urls = others.flat_map(|mut it| it.take_client_urls().into_iter());
    Some(urls.collect())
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
