//! The keys that exist at the current revision, in sorted blocks.
//!
//! Every page of a list reports the number of keys in the rest of its range, and a comparison may
//! cover a range too. Both take a step for each block of the range, instead of one for each key.

use std::sync::{Arc, OnceLock};

use super::key_range::KeyRange;
use super::store::Found;

/// A block that exceeds this number of keys is split. Tests use tiny blocks, so that their few keys
/// span several.
const BLOCK_KEYS_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// The live keys of the store.
#[derive(Debug, Default)]
pub(super) struct LiveKeys {
    /// In key order. No block is empty.
    blocks: Vec<Block>,
}

/// Neighbouring keys.
#[derive(Debug, Default)]
pub(super) struct Block {
    /// Sorted.
    pub(super) keys: Vec<Arc<[u8]>>,
    /// Computed by the first comparison that needs it, and cleared by each write to the block.
    pub(super) summary: OnceLock<Summary>,
}

/// The extremes of the numbers that a comparison can test, over the keys of a block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Summary {
    pub(super) version: Extremes,
    pub(super) create_revision: Extremes,
    pub(super) mod_revision: Extremes,
    pub(super) lease: Extremes,
}

/// The smallest and the largest of some numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extremes {
    pub(super) min: i64,
    pub(super) max: i64,
}

impl Extremes {
    const EMPTY: Extremes = Extremes {
        min: i64::MAX,
        max: i64::MIN,
    };

    fn include(&mut self, number: i64) {
        self.min = self.min.min(number);
        self.max = self.max.max(number);
    }
}

impl Summary {
    pub(super) fn of<'a>(pairs: impl Iterator<Item = Found<'a>>) -> Summary {
        let mut summary = Summary {
            version: Extremes::EMPTY,
            create_revision: Extremes::EMPTY,
            mod_revision: Extremes::EMPTY,
            lease: Extremes::EMPTY,
        };

        for pair in pairs {
            summary.version.include(pair.count);
            summary.create_revision.include(pair.create_revision);
            summary.mod_revision.include(pair.mod_revision);
            summary.lease.include(pair.lease);
        }
        summary
    }
}

impl LiveKeys {
    /// Records a put, of a new key or of an existing one.
    pub(super) fn put(&mut self, key: &Arc<[u8]>) {
        if self.blocks.is_empty() {
            self.blocks.push(Block {
                keys: vec![Arc::clone(key)],
                ..Block::default()
            });
            return;
        }

        let block_index = self.block_of(key);
        let block = &mut self.blocks[block_index];
        block.summary.take();

        if let Err(place) = block.keys.binary_search(key) {
            block.keys.insert(place, Arc::clone(key));
        }

        if block.keys.len() > BLOCK_KEYS_MAX {
            let upper_half = Block {
                keys: block.keys.split_off(block.keys.len() / 2),
                ..Block::default()
            };
            block.keys.shrink_to_fit();

            self.blocks.insert(block_index + 1, upper_half);
        }
    }

    /// Records the deletion of a key.
    pub(super) fn delete(&mut self, key: &Arc<[u8]>) {
        let block_index = self.block_of(key);
        let Some(block) = self.blocks.get_mut(block_index) else {
            return;
        };
        let Ok(place) = block.keys.binary_search(key) else {
            return;
        };

        block.keys.remove(place);
        block.summary.take();

        if block.keys.is_empty() {
            self.blocks.remove(block_index);
        } else if block.keys.len() < block.keys.capacity() / 4 {
            // The store's quota counts keys, so a block must not keep the room of deleted ones.
            block.keys.shrink_to_fit();
        }
    }

    /// Returns the number of keys in the range.
    pub(super) fn count(&self, range: &KeyRange) -> usize {
        match self.blocks_in(range) {
            [] => 0,
            [only] => range.select(&only.keys).len(),
            [first, inner @ .., last] => {
                let inner_keys: usize = inner.iter().map(|block| block.keys.len()).sum();

                range.select(&first.keys).len() + inner_keys + range.select(&last.keys).len()
            }
        }
    }

    /// Returns the blocks that may have keys in the range. Only the first and the last one can
    /// also have keys outside it.
    pub(super) fn blocks_in(&self, range: &KeyRange) -> &[Block] {
        let from_start = &self.blocks[self.block_of(range.start())..];
        let length = from_start.partition_point(|block| !range.ends_before(&block.keys[0]));

        &from_start[..length]
    }

    /// Returns the index of the block to which `key` belongs, or 0 if there is no block.
    fn block_of(&self, key: &[u8]) -> usize {
        let next_block = self.blocks.partition_point(|block| *block.keys[0] <= *key);

        next_block.saturating_sub(1)
    }
}
