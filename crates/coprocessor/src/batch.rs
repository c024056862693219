//! A batch of rows, before and after it is decoded.

use sql_expr::BATCH_ROWS_MAX;
use sql_types::{Column, FieldType};

/// Scanned keys and values, in one buffer.
pub(crate) struct Pairs {
    key_prefix_bytes: usize,
    bytes: Vec<u8>,
    /// The start of each key, the start and the end of its value, and its commit timestamp.
    entries: Vec<([usize; 3], u64)>,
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
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.entries
            .push(([start, start + key.len(), self.bytes.len()], commit_ts));
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub(crate) fn byte_count(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(crate) fn get(&self, row: usize) -> Pair<'_> {
        let ([start, middle, end], commit_ts) = self.entries[row];
        let (whole_key, value) = (&self.bytes[start..middle], &self.bytes[middle..end]);
        Pair {
            whole_key,
            key: whole_key.get(self.key_prefix_bytes..).unwrap_or_default(),
            value,
            commit_ts,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Pair<'_>> {
        (0..self.len()).map(|row| self.get(row))
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
    }
}

/// Decoded rows. An operator gets at most [`BATCH_ROWS_MAX`] at a time.
pub(crate) struct Batch {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: usize,
}

impl Batch {
    /// Returns a batch whose columns the caller fills.
    pub(crate) fn new(schema: &[FieldType], rows: usize) -> Batch {
        Batch {
            columns: schema.iter().map(|it| Column::new(it, rows)).collect(),
            rows,
        }
    }

    /// Keeps some rows, which ascend. A column that is not decoded yet stays empty.
    pub(crate) fn retain(&mut self, rows: &[u16]) {
        self.rows = rows.len();
        for column in self.columns.iter_mut().filter(|it| it.rows() > rows.len()) {
            *column = column.gather(rows.iter().map(|it| usize::from(*it)));
        }
    }

    /// Divides it into batches that are neither empty nor too large.
    pub(crate) fn divide(self) -> Vec<Batch> {
        if (1..=BATCH_ROWS_MAX).contains(&self.rows) {
            return vec![self];
        }
        let part = |start: usize| {
            let rows = start..self.rows.min(start + BATCH_ROWS_MAX);
            Batch {
                columns: self
                    .columns
                    .iter()
                    .map(|it| it.gather(rows.clone()))
                    .collect(),
                rows: rows.len(),
            }
        };
        (0..self.rows).step_by(BATCH_ROWS_MAX).map(part).collect()
    }
}
