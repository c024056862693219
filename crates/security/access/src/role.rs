//! The roles, and what a call needs of them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Reads keys.
    Read,
    /// Reads and writes keys.
    Write,
    /// Reads keys, and follows their changes.
    Feed,
    /// Reads keys, and backs them up.
    Backup,
    /// Reads the state of the cluster, but no values.
    Monitor,
    /// Makes every call that is not between servers.
    Admin,
    /// Makes every call. Only the configuration files name nodes.
    Node,
}

impl Role {
    /// Returns whether a grant of this role can be limited to some keys.
    #[must_use]
    pub fn has_keys(self) -> bool {
        matches!(self, Role::Read | Role::Write | Role::Feed | Role::Backup)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Role::Read => "read",
            Role::Write => "write",
            Role::Feed => "feed",
            Role::Backup => "backup",
            Role::Monitor => "monitor",
            Role::Admin => "admin",
            Role::Node => "node",
        })
    }
}

/// The least role for a call. An admin has every role but that of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Any certificate that the port accepts.
    Any,
    /// One of these roles, on any keys.
    OneOf(&'static [Role]),
    /// One of these roles, on all keys.
    OnAllKeys(&'static [Role]),
}

#[allow(missing_docs, reason = "each is named after its roles")]
impl Need {
    pub const READ: Need = Need::OneOf(&[Role::Read]);
    pub const WRITE: Need = Need::OneOf(&[Role::Write]);
    pub(crate) const FEED: Need = Need::OneOf(&[Role::Feed]);
    pub const BACKUP: Need = Need::OneOf(&[Role::Backup]);
    pub(crate) const FEED_OR_BACKUP: Need = Need::OneOf(&[Role::Feed, Role::Backup]);
    pub const MONITOR: Need = Need::OneOf(&[Role::Monitor]);
    pub const ADMIN: Need = Need::OneOf(&[Role::Admin]);
    pub const NODE: Need = Need::OneOf(&[Role::Node]);

    /// TiCDC and log backup keep their state in etcd.
    pub const ETCD_WRITER: Need = Need::OnAllKeys(&[Role::Feed, Role::Backup]);
}

impl fmt::Display for Need {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (roles, suffix) = match self {
            Need::Any => return formatter.write_str("any"),
            Need::OneOf(roles) => (roles, ""),
            Need::OnAllKeys(roles) => (roles, " on all keys"),
        };

        let names = Vec::from_iter(roles.iter().map(Role::to_string));
        write!(formatter, "{}{suffix}", names.join(" or "))
    }
}

/// What the methods of an HTTP path need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpRule {
    /// For `GET` and `HEAD`.
    pub read: Need,
    /// For all other methods.
    pub change: Need,
}

impl HttpRule {
    /// Every client reads it.
    pub const ANY: HttpRule = HttpRule::read_by(Need::Any);
    /// Monitors read it.
    pub const MONITOR: HttpRule = HttpRule::read_by(Need::MONITOR);
    /// Monitors read it, and so do tools such as BR and TiCDC.
    pub const TOOLS: HttpRule =
        HttpRule::read_by(Need::OneOf(&[Role::Monitor, Role::Feed, Role::Backup]));
    /// Only admins use it.
    pub const ADMIN: HttpRule = HttpRule::read_by(Need::ADMIN);

    const fn read_by(read: Need) -> HttpRule {
        HttpRule {
            read,
            change: Need::ADMIN,
        }
    }

    /// Returns what a request with this method needs.
    #[must_use]
    pub fn need(self, method: &str) -> Need {
        match method {
            "GET" | "HEAD" => self.read,
            _ => self.change,
        }
    }
}
