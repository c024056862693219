//! A grant: one role for one name, on all keys or on some.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use txn_types::KeyRange;

use crate::role::Role;

/// The API through which a key is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyKind {
    /// RawKV.
    Raw,
    /// Transactions.
    Txn,
}

impl KeyKind {
    /// Returns the first byte of its keys under API V2.
    fn mode_byte(self) -> u8 {
        match self {
            KeyKind::Raw => b'r',
            KeyKind::Txn => b'x',
        }
    }
}

/// A keyspace of API V2.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keyspace {
    /// Its name, for people.
    pub name: String,
    /// Its id of 3 bytes, with which its keys begin.
    pub id: u32,
}

impl Keyspace {
    /// Returns the mode byte and the id as one number.
    fn prefix(&self, kind: KeyKind) -> u32 {
        let [_, high, middle, low] = self.id.to_be_bytes();
        u32::from_be_bytes([kind.mode_byte(), high, middle, low])
    }
}

/// The keys of one kind that begin with some bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prefix {
    /// Raw or transactional.
    pub kind: KeyKind,
    /// The bytes, as the application writes them.
    #[serde(
        rename = "hex",
        serialize_with = "to_hex",
        deserialize_with = "from_hex"
    )]
    pub bytes: Vec<u8>,
}

fn to_hex<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&hex::encode(bytes))
}

fn from_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    hex::decode(String::deserialize(deserializer)?).map_err(de::Error::custom)
}

/// A role for the certificates with one name.
///
/// An unknown field is an error, because a later version may use it to narrow the grant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// A common name or a subject alternative name.
    pub name: String,
    /// The role.
    pub role: Role,
    /// Limits the role to one keyspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<Keyspace>,
    /// Limits the role to a prefix, within the keyspace if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Prefix>,
}

impl Grant {
    /// Returns whether the grant is limited to a keyspace or a prefix.
    #[must_use]
    pub(crate) fn is_scoped(&self) -> bool {
        self.keyspace.is_some() || self.prefix.is_some()
    }

    /// Returns the granted keys of one kind, as requests name them.
    pub(crate) fn range(&self, kind: KeyKind) -> Option<KeyRange> {
        let user_keys = match &self.prefix {
            None => KeyRange::default(),
            Some(prefix) if prefix.kind == kind => KeyRange::with_prefix(&prefix.bytes),
            Some(_) => return None,
        };
        let Some(keyspace) = &self.keyspace else {
            return Some(user_keys);
        };

        // Clients end a scan of a keyspace at all 4 bytes of the next one: `x\0\x01\0` follows
        // `x\0\0\xff`, although `x\0\x01` would do.
        let first = keyspace.prefix(kind).to_be_bytes();
        let next = (keyspace.prefix(kind) + 1).to_be_bytes();

        let start = [&first[..], &user_keys.start].concat();
        let end = match user_keys.end.as_slice() {
            [] => next.to_vec(),
            end => [&first[..], end].concat(),
        };
        Some(KeyRange { start, end })
    }
}

/// Describes the grant without its name, as in `write on the raw prefix "a/" of keyspace shop`.
impl fmt::Display for Grant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.role)?;

        if let Some(Prefix { kind, bytes }) = &self.prefix {
            let kind = match kind {
                KeyKind::Raw => "raw",
                KeyKind::Txn => "transactional",
            };
            write!(
                formatter,
                " on the {kind} prefix \"{}\"",
                bytes.escape_ascii()
            )?;
        }

        match (&self.keyspace, &self.prefix) {
            (Some(keyspace), Some(_)) => write!(formatter, " of keyspace {}", keyspace.name),
            (Some(keyspace), None) => write!(formatter, " on keyspace {}", keyspace.name),
            (None, None) if self.role.has_keys() => formatter.write_str(" on all keys"),
            (None, _) => Ok(()),
        }
    }
}
