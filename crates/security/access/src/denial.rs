//! Why the roles of a caller do not suffice.

use crate::role::{Need, Role};

/// The reason for a rejection. Its text follows the name of the call, and has no key, because
/// clients write it to their logs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The caller lacks the role.
    #[error("needs the role {0}")]
    Role(Need),

    /// A key, or the start of a range, is not within the caller's grants.
    #[error("needs the role {role} on all of its keys")]
    Keys {
        /// The role that the call needs.
        role: Role,
        /// That key.
        key: Vec<u8>,
    },

    /// A range begins within the caller's grants, and leaves them.
    #[error("needs the role {0} on its whole range: a scan must end within the granted prefix")]
    RangeEnd(Role),

    /// A raw request names the column family of locks or of commit records.
    #[error("needs the role {0} on all keys for a column family other than the default one")]
    ColumnFamily(Role),

    /// An etcd key is not among those of the caller's roles.
    #[error("needs the role {need} for this etcd key")]
    EtcdKey {
        /// The least that suffices.
        need: Need,
        /// The key, or the start of the range.
        key: Vec<u8>,
    },

    /// A GC barrier belongs to another caller.
    #[error("needs the role admin for a GC barrier of another client")]
    BarrierOwner,

    /// A GC barrier would last too long.
    #[error("needs the role admin for a GC barrier of more than {days_max} days")]
    BarrierTtl {
        /// The limit.
        days_max: i64,
    },

    /// A caller would keep too much in PD.
    #[error("needs the role admin for more than {count_max} {what} of up to {bytes_max} bytes")]
    Quota {
        /// The kind of records.
        what: &'static str,
        /// The limit on their number.
        count_max: usize,
        /// The limit on the size of each.
        bytes_max: usize,
    },

    /// The stores would write wherever the caller tells them to.
    #[error("needs the role admin while backup.allowed-storage of a store is empty or unknown")]
    Storage,
}

impl Denial {
    /// Returns the key that is out of reach, if that is the reason.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Denial::Keys { key, .. } | Denial::EtcdKey { key, .. } => Some(key),
            _ => None,
        }
    }
}
