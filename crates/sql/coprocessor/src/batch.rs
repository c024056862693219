//! A batch of rows, before and after it is decoded.

use std::ops::Range;

use sql_types::{Column, FieldType};

/// Where a pair is in the buffer. Its value follows its key.
#[derive(Clone, Copy)]
struct Entry {
    key_start: usize,
    value_start: usize,
    value_end: usize,
    commit_ts: u64,
}

/// Scanned keys and values, in one buffer.
pub(crate) struct Pairs {
    key_prefix_bytes: usize,
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

/// Consecutive rows of [`Pairs`].
#[derive(Clone, Copy)]
pub(crate) struct PairRun<'a> {
    key_prefix_bytes: usize,
    bytes: &'a [u8],
    entries: &'a [Entry],
}

#[derive(Clone, Copy)]
pub(crate) struct Pair<'a> {
    pub(crate) whole_key: &'a [u8],
    /// Without the keyspace prefix.
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) commit_ts: u64,
}

impl Pairs {
    pub(crate) fn new(key_prefix_bytes: usize) -> Pairs {
        Pairs {
            key_prefix_bytes,
            bytes: Vec::with_capacity(1024),
            entries: Vec::with_capacity(16),
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8], commit_ts: u64) {
        let key_start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);

        self.entries.push(Entry {
            key_start,
            value_start: key_start + key.len(),
            value_end: self.bytes.len(),
            commit_ts,
        });
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub(crate) fn byte_count(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn run(&self, rows: Range<usize>) -> PairRun<'_> {
        PairRun {
            key_prefix_bytes: self.key_prefix_bytes,
            bytes: &self.bytes,
            entries: &self.entries[rows],
        }
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
    }
}

impl<'a> PairRun<'a> {
    pub(crate) fn len(self) -> usize {
        self.entries.len()
    }

    pub(crate) fn byte_count(self) -> usize {
        let ends = self.entries.first().zip(self.entries.last());

        ends.map_or(0, |(first, last)| last.value_end - first.key_start)
    }

    #[inline]
    pub(crate) fn get(self, row: usize) -> Pair<'a> {
        let entry = self.entries[row];
        let whole_key = &self.bytes[entry.key_start..entry.value_start];

        Pair {
            whole_key,
            key: whole_key.get(self.key_prefix_bytes..).unwrap_or_default(),
            value: &self.bytes[entry.value_start..entry.value_end],
            commit_ts: entry.commit_ts,
        }
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Pair<'a>> {
        (0..self.len()).map(move |row| self.get(row))
    }
}

/// Decoded rows. An operator gets at most [`sql_expr::BATCH_ROWS_MAX`] at a time.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: usize,
}

impl Batch {
    /// Returns a batch whose columns the caller fills.
    pub(crate) fn new(schema: &[FieldType], rows: usize) -> Batch {
        let columns = schema
            .iter()
            .map(|field_type| Column::new(field_type, rows));

        Batch {
            columns: columns.collect(),
            rows,
        }
    }

    pub(crate) fn memory(&self) -> usize {
        self.columns.iter().map(Column::memory).sum()
    }

    /// Keeps some rows, which ascend. A column that is not decoded yet stays empty.
    pub(crate) fn retain(&mut self, rows: &[u16]) {
        self.rows = rows.len();

        for column in &mut self.columns {
            if column.rows() > rows.len() {
                *column = column.gather(rows.iter().map(|row| usize::from(*row)));
            }
        }
    }

    /// Returns a copy of some rows.
    pub(crate) fn slice(&self, rows: Range<usize>) -> Batch {
        let columns = self
            .columns
            .iter()
            .map(|column| column.gather(rows.clone()));

        Batch {
            columns: columns.collect(),
            rows: rows.len(),
        }
    }
}
