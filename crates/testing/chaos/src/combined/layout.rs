//! The keys and values of the combined test.
//!
//! The data is a few tables of numbered rows. A table is transactional or raw, and regions split
//! and merge without regard to tables. Every value is unique, and names the write that made it.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use rand::RngExt as _;
use rand::rngs::StdRng;

/// The number of tables of each key mode.
const TABLES_PER_MODE: usize = 3;
/// The number of rows of a table.
pub(super) const ROWS: usize = 128;
/// Only one row in this many gets large values, so that they overwrite each other.
const LARGE_ROW_STRIDE: usize = 16;
/// The size of the random bytes that values are cut from. No value may be larger.
const FILLER_BYTES: usize = 4 << 20;

/// Recurs in all values but the shortest, so that a search of the servers' files can find them.
pub(super) const VALUE_MARKER: &[u8] = b"a-written-value";
const MARKER_INTERVAL_BYTES: usize = 512;
/// The counters of the HTTP API lie below all tables.
pub(super) const COUNTER_PREFIX: &str = "counter/";
/// A value starts with its serial number and its length.
const HEADER_BYTES: usize = 8;
/// The id of the keyspace `DEFAULT`, as it follows the mode in an API V2 key.
const DEFAULT_KEYSPACE: [u8; 3] = [0, 0, 0];

/// The encoding of a cluster's keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    V1,
    /// Has raw keys only.
    V1Ttl,
    V2,
}

impl Api {
    /// Returns the flag with which `tikv-ctl` finds the tables.
    pub(super) fn keyspace_flag(self) -> Option<&'static str> {
        (self == Api::V2).then_some("--keyspace=DEFAULT")
    }

    /// Returns the lines of a server's configuration that select it.
    pub(super) fn settings(self) -> &'static [&'static str] {
        match self {
            Api::V1 => &[],
            Api::V1Ttl => &["storage.enable-ttl = true"],
            Api::V2 => &["storage.enable-ttl = true", "storage.api-version = 2"],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyMode {
    Txn,
    Raw,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Table {
    pub(super) mode: KeyMode,
    pub(super) number: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) table: Table,
    pub(super) row: usize,
}

/// Consecutive rows of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) table: Table,
    pub(super) rows: Range<usize>,
}

/// Identifies a value, and determines its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Value {
    pub(super) serial: u32,
    pub(super) len: u32,
}

impl Table {
    pub(super) fn key(self, row: usize) -> Key {
        Key { table: self, row }
    }

    /// Returns what the names of its rows begin with.
    pub(super) fn prefix(self) -> String {
        match self.mode {
            KeyMode::Txn => format!("t{}/k", self.number),
            KeyMode::Raw => format!("t{}/r", self.number),
        }
    }

    /// Returns the prefix of the careless tenant's keys, which directly precede the table.
    pub(super) fn careless_prefix(self) -> String {
        format!("t{}/c", self.number)
    }

    pub(super) fn all_rows(self) -> Span {
        Span {
            table: self,
            rows: 0..ROWS,
        }
    }

    /// Returns a random row. Half of the picks go to a few rows, so that some keys have many
    /// versions while others keep one long enough for its loss to be noticed.
    pub(super) fn random_key(self, rng: &mut StdRng) -> Key {
        match rng.random() {
            true => self.random_large_key(rng),
            false => self.key(rng.random_range(0..ROWS)),
        }
    }

    /// Returns one of the rows that take large values.
    pub(super) fn random_large_key(self, rng: &mut StdRng) -> Key {
        let row = rng.random_range(0..ROWS);
        self.key(row - row % LARGE_ROW_STRIDE)
    }

    pub(super) fn random_span(self, rng: &mut StdRng) -> Span {
        let len = rng.random_range(1..=ROWS / 2);
        let first = rng.random_range(0..=ROWS - len);
        Span {
            table: self,
            rows: first..first + len,
        }
    }
}

impl Key {
    pub(super) fn takes_large_values(self) -> bool {
        self.row.is_multiple_of(LARGE_ROW_STRIDE)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:03}", self.table.prefix(), self.row)
    }
}

impl Span {
    pub(super) fn of(key: Key) -> Span {
        Span {
            table: key.table,
            rows: key.row..key.row + 1,
        }
    }

    pub(super) fn first(&self) -> Key {
        self.table.key(self.rows.start)
    }

    pub(super) fn last(&self) -> Key {
        self.table.key(self.rows.end - 1)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> + use<> {
        let table = self.table;
        self.rows.clone().map(move |row| table.key(row))
    }

    pub(super) fn contains(&self, key: Key) -> bool {
        key.table == self.table && self.rows.contains(&key.row)
    }

    /// Returns the rows that follow `prefix`, or `None` if it is the whole span.
    pub(super) fn after(&self, prefix: &Span) -> Option<Span> {
        let rows = prefix.rows.end..self.rows.end;
        let table = self.table;
        (!rows.is_empty()).then_some(Span { table, rows })
    }
}

/// Translates keys and values to and from their bytes.
pub(super) struct Layout {
    pub(super) api: Api,
    /// Mostly random bytes, so that values hardly compress.
    filler: Vec<u8>,
    last_serial: AtomicU32,
}

impl Layout {
    pub(super) fn new(api: Api, rng: &mut StdRng) -> Layout {
        let mut filler = vec![0; FILLER_BYTES];
        rng.fill(&mut filler[..]);
        for part in filler.chunks_mut(MARKER_INTERVAL_BYTES) {
            part[..VALUE_MARKER.len()].copy_from_slice(VALUE_MARKER);
        }

        Layout {
            api,
            filler,
            last_serial: AtomicU32::new(0),
        }
    }

    pub(super) fn tables(&self) -> Vec<Table> {
        let modes = match self.api {
            Api::V1Ttl => &[KeyMode::Raw][..],
            Api::V1 | Api::V2 => &[KeyMode::Txn, KeyMode::Raw],
        };
        let tables_of = |&mode| (0..TABLES_PER_MODE).map(move |number| Table { mode, number });
        modes.iter().flat_map(tables_of).collect()
    }

    pub(super) fn random_table(&self, mode: KeyMode, rng: &mut StdRng) -> Table {
        let number = rng.random_range(0..TABLES_PER_MODE);
        Table { mode, number }
    }

    pub(super) fn any_table(&self, rng: &mut StdRng) -> Table {
        let tables = self.tables();
        tables[rng.random_range(0..tables.len())]
    }

    /// Returns the number of the key range that holds `table`. Under API V1 the raw table and the
    /// transactional table of one number share a prefix, and so a range.
    pub(super) fn range_of(&self, table: Table) -> usize {
        match (self.api, table.mode) {
            (Api::V2, KeyMode::Raw) => TABLES_PER_MODE + table.number,
            _ => table.number,
        }
    }

    /// Returns the key as requests carry it.
    pub(super) fn key(&self, key: Key) -> Vec<u8> {
        self.named_key(key.table.mode, key.to_string())
    }

    /// Does the same for a key that need not be a row.
    pub(super) fn named_key(&self, mode: KeyMode, name: String) -> Vec<u8> {
        let mode = match (self.api, mode) {
            (Api::V1 | Api::V1Ttl, _) => return name.into_bytes(),
            (Api::V2, KeyMode::Txn) => b"x",
            (Api::V2, KeyMode::Raw) => b"r",
        };
        [&mode[..], &DEFAULT_KEYSPACE, name.as_bytes()].concat()
    }

    /// Returns the start and the exclusive end of a span. The end directly follows the last row, so
    /// that it lies in the same region.
    pub(super) fn bounds(&self, span: &Span) -> (Vec<u8>, Vec<u8>) {
        let mut end = self.key(span.last());
        end.push(0);
        (self.key(span.first()), end)
    }

    /// Returns the key as it compares with the boundaries of regions.
    pub(super) fn region_key(&self, key: Key) -> Vec<u8> {
        match (self.api, key.table.mode) {
            (Api::V1 | Api::V1Ttl, KeyMode::Raw) => self.key(key),
            _ => memcomparable(&self.key(key)),
        }
    }

    /// Returns a value that no other write has.
    pub(super) fn new_value(&self, len: usize) -> Value {
        Value {
            serial: self.last_serial.fetch_add(1, Ordering::Relaxed) + 1,
            len: len.max(HEADER_BYTES) as u32,
        }
    }

    pub(super) fn value(&self, value: Value) -> Vec<u8> {
        let filler_len = value.len as usize - HEADER_BYTES;
        // The multiplier is a prime, which spreads consecutive values over the filler.
        let offset = value.serial as usize * 524_309 % (FILLER_BYTES - filler_len);
        let filler = &self.filler[offset..offset + filler_len];
        [
            &value.serial.to_be_bytes(),
            &value.len.to_be_bytes(),
            filler,
        ]
        .concat()
    }

    /// Returns the value that has exactly these bytes, if there is one.
    pub(super) fn parse_value(&self, bytes: &[u8]) -> Option<Value> {
        let (serial, rest) = bytes.split_first_chunk()?;
        let (len, _) = rest.split_first_chunk()?;
        let value = Value {
            serial: u32::from_be_bytes(*serial),
            len: u32::from_be_bytes(*len),
        };

        let has_its_length = value.len as usize == bytes.len() && bytes.len() < FILLER_BYTES;
        (has_its_length && self.value(value) == bytes).then_some(value)
    }
}

/// Encodes a key in zero-padded groups of 8 bytes, each followed by 255 minus its padding.
pub(super) fn memcomparable(key: &[u8]) -> Vec<u8> {
    const GROUP_BYTES: usize = 8;

    let mut encoded = Vec::new();
    for start in (0..=key.len()).step_by(GROUP_BYTES) {
        let group = &key[start..key.len().min(start + GROUP_BYTES)];
        let padding = GROUP_BYTES - group.len();

        encoded.extend(group);
        encoded.extend(std::iter::repeat_n(0, padding));
        encoded.push(u8::MAX - padding as u8);
    }
    encoded
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn changed_or_truncated_value_does_not_parse() {
        let layout = Layout::new(Api::V1, &mut StdRng::seed_from_u64(1));
        let value = layout.new_value(300);
        let mut bytes = layout.value(value);
        assert_eq!(layout.parse_value(&bytes), Some(value));

        assert_eq!(layout.parse_value(&bytes[..299]), None);
        bytes[200] ^= 1;
        assert_eq!(layout.parse_value(&bytes), None);
    }

    #[test]
    fn full_group_is_followed_by_an_empty_one() {
        assert_eq!(memcomparable(b"abc"), b"abc\0\0\0\0\0\xfa");
        assert_eq!(
            memcomparable(b"abcdefgh"),
            b"abcdefgh\xff\0\0\0\0\0\0\0\0\xf7"
        );
    }
}
