//! Keeps the parsed form of a pattern or a path from row to row. It is usually a constant.

use sql_types::{Meter, Result};

struct Entry<T> {
    text: Vec<u8>,
    options: Vec<u8>,
    parsed: T,
}

/// The parsed form of the last value of an argument.
pub(crate) struct Cache<T> {
    entry: Option<Entry<T>>,
    /// The memory that the meter counts for the entry.
    retained_bytes: usize,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Cache {
            entry: None,
            retained_bytes: 0,
        }
    }
}

impl<T> Cache<T> {
    /// Returns the parsed form of a text with its options. What `parse` reserves stays counted
    /// until another text replaces it.
    #[inline]
    pub(crate) fn get(
        &mut self,
        meter: &mut Meter,
        text: &[u8],
        options: &[u8],
        parse: impl FnOnce(&mut Meter) -> Result<T>,
    ) -> Result<&mut T> {
        self.entry
            .take_if(|entry| entry.text != text || entry.options != options);

        let entry = match &mut self.entry {
            Some(entry) => entry,
            empty => {
                meter.retain(&mut self.retained_bytes, 0);

                let bytes_left = meter.bytes_left;
                meter.reserve(text.len() + options.len())?;
                let parsed = parse(meter)?;

                // What was reserved for this step is from now on counted as retained.
                let reserved = bytes_left - meter.bytes_left;
                meter.bytes_left = bytes_left;
                meter.retain(&mut self.retained_bytes, reserved);

                empty.insert(Entry {
                    text: text.to_vec(),
                    options: options.to_vec(),
                    parsed,
                })
            }
        };
        Ok(&mut entry.parsed)
    }
}
