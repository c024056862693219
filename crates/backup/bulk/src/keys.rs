//! The two kinds of keys, and their forms under each API version.
//!
//! All keys in this crate are those of requests: under API V2 they begin with the prefix of their
//! keyspace. Only the bounds of an SST and the keys of a split are encoded.

use std::fmt;

use api_version::ApiVersion;
use client::{KeyForm, KeySpan};
use kvproto::brpb::BackupRequest;
use serde::{Deserialize, Serialize};
use txn_types::KeyRange;

/// A keyspace prefix is the mode and an id of three bytes.
const PREFIX_BYTES: usize = 4;

/// The API through which keys are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum KeyKind {
    /// Transactional keys.
    #[default]
    Txn,
    /// Raw keys.
    Raw,
}

impl KeyKind {
    /// Returns the first byte of such keys under API V2.
    fn mode(self) -> u8 {
        match self {
            KeyKind::Txn => b'x',
            KeyKind::Raw => b'r',
        }
    }

    /// Returns the range of such keys in all keyspaces.
    pub(crate) fn in_all_keyspaces(self) -> KeyRange {
        KeyRange::with_prefix(&[self.mode()])
    }

    /// Returns the prefix of such keys in a keyspace.
    pub(crate) fn prefix(self, keyspace_id: u32) -> Vec<u8> {
        let [_, high, middle, low] = keyspace_id.to_be_bytes();
        vec![self.mode(), high, middle, low]
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            KeyKind::Txn => "transactional",
            KeyKind::Raw => "raw",
        })
    }
}

/// Returns the id in the keyspace prefix at the start of `key`.
pub(crate) fn keyspace_id_in(key: &[u8]) -> Option<u32> {
    match *key {
        [b'r' | b'x', high, middle, low, ..] => Some(u32::from_be_bytes([0, high, middle, low])),
        _ => None,
    }
}

/// Converts a range for the client.
pub(crate) fn span_of(range: &KeyRange) -> KeySpan {
    match range.end.is_empty() {
        true => KeySpan::from(&range.start..),
        false => KeySpan::from(&range.start..&range.end),
    }
}

/// The keys of one kind in one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) kind: KeyKind,
    pub(crate) api_version: ApiVersion,
}

impl Keys {
    /// Returns whether the stored keys have timestamps. They are encoded then.
    pub(crate) fn have_versions(self) -> bool {
        self.kind == KeyKind::Txn || self.api_version == ApiVersion::V2
    }

    pub(crate) fn may_expire(self) -> bool {
        self.kind == KeyKind::Raw && self.api_version != ApiVersion::V1
    }

    pub(crate) fn form(self) -> KeyForm {
        match self.have_versions() {
            true => KeyForm::Encoded,
            false => KeyForm::Plain,
        }
    }

    /// Converts a range to the form of region boundaries.
    pub(crate) fn encode(self, range: &KeyRange) -> KeyRange {
        match self.have_versions() {
            true => range.encoded(),
            false => range.clone(),
        }
    }

    /// Returns the first key at or above a region boundary.
    pub(crate) fn first_from(self, boundary: &[u8]) -> Vec<u8> {
        match self.have_versions() {
            true => txn_types::first_key_from(boundary),
            false => boundary.to_vec(),
        }
    }

    /// Returns the prefix of a keyspace, which is empty without one.
    pub(crate) fn prefix(self, keyspace_id: Option<u32>) -> Vec<u8> {
        keyspace_id.map_or_else(Vec::new, |id| self.kind.prefix(id))
    }

    /// Returns the length of the keyspace prefix of the keys from `start` on. It changes only at
    /// the bounds of [`KeyKind::in_all_keyspaces`].
    pub(crate) fn prefix_bytes_from(self, start: &[u8]) -> usize {
        let has_keyspaces = self.api_version == ApiVersion::V2;

        match has_keyspaces && self.kind.in_all_keyspaces().contains(start) {
            true => PREFIX_BYTES,
            false => 0,
        }
    }

    /// Returns the keys that a range of the caller names, in a keyspace or in the whole cluster.
    pub(crate) fn select(self, keyspace_id: Option<u32>, wanted: &KeyRange) -> Option<KeyRange> {
        let prefix = self.prefix(keyspace_id);

        let is_all_raw =
            self.kind == KeyKind::Raw && self.api_version == ApiVersion::V2 && prefix.is_empty();
        let all = match is_all_raw {
            true => self.kind.in_all_keyspaces(),
            false => KeyRange::with_prefix(&prefix),
        };

        let with_prefix = |bound: &[u8]| match bound {
            [] => Vec::new(),
            bound => [&prefix, bound].concat(),
        };
        all.intersection(&KeyRange {
            start: with_prefix(&wanted.start),
            end: with_prefix(&wanted.end),
        })
    }

    /// Returns a request for the versions after `start_ts`, up to and including `end_ts`, or for
    /// all raw pairs.
    pub(crate) fn request(self, start_ts: u64, end_ts: u64) -> BackupRequest {
        let mut request = BackupRequest::default();
        request.set_dst_api_version(self.api_version.into());

        match self.kind {
            KeyKind::Txn => {
                request.set_start_version(start_ts);
                request.set_end_version(end_ts);
            }
            KeyKind::Raw => {
                request.set_is_raw_kv(true);
                request.set_cf("default".to_owned());
            }
        }
        request
    }
}
