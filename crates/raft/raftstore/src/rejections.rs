//! Builds the region errors that reject a command. Those that clients act on are in
//! [`kv::region_error`].

use kvproto_messages::errorpb;

use crate::Rejection;

/// Converts the error of a request check.
pub(crate) fn of(error: kv::Error) -> Rejection {
    match error {
        kv::Error::Region(error) | kv::Error::NotInEffect(error) => error,
        other => with_message(other.to_string()),
    }
}

/// Builds an error with only a message. A client can only retry later.
pub(crate) fn invalid(region_id: u64, what: impl std::fmt::Display) -> Rejection {
    with_message(format!("region {region_id}: {what}"))
}

fn with_message(message: String) -> Rejection {
    let mut error = errorpb::Error::default();
    error.set_message(message);
    error.into()
}
