//! Bloom filters that let a read skip a memtable or an SST, by whole key or by the prefix that the
//! versions of a user key share. The prefix must always be the one that [`Cf::prefix`] defines.

use engine_traits::Cf;
use rocksdb::{Options, SliceTransform};

/// The name of the prefix extractor that SSTs record, as in TiKV: the key without its last 8 bytes.
/// An SST with another name is read without its filter.
const NAME: &str = "FixedSuffixSliceTransform";

/// The minimum size of a memtable entry with a key and a value of about 30 bytes each. It bounds
/// the number of entries in a memtable.
const ENTRY_BYTES: f64 = 100.0;

/// Sets the prefix extractor of a column family, and a memtable bloom filter with `bits_per_key`
/// bits for each entry that fits. SST filters are a table option.
pub(crate) fn set_filters(options: &mut Options, cf: Cf, bits_per_key: f64) {
    if cf.prefix(&[]).is_some() {
        options.set_prefix_extractor(SliceTransform::create(NAME, prefix_of_version, None));
    }
    if bits_per_key > 0.0 {
        options.set_memtable_prefix_bloom_ratio(bits_per_key / 8.0 / ENTRY_BYTES);
        options.set_memtable_whole_key_filtering(cf.prefix(&[]).is_none());
    }
}

fn prefix_of_version(key: &[u8]) -> &[u8] {
    Cf::Write.prefix(key).unwrap_or(key)
}
