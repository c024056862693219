// Records the greatest timestamp of each SST, and scans only the SSTs above a bound. See mod.rs.

#include <algorithm>
#include <charconv>
#include <cstdint>
#include <memory>
#include <string>

#include <rocksdb/db.h>
#include <rocksdb/options.h>
#include <rocksdb/snapshot.h>
#include <rocksdb/table_properties.h>

using rocksdb::Slice;
using rocksdb::Status;

// It mirrors the struct of the same name in mod.rs.
struct RawBytes {
  const char* data;
  size_t len;
};

namespace {

// The value is a decimal number.
constexpr char kMaxTsProperty[] = "tikv-server.max-ts";
constexpr size_t kTsBytes = 8;

// A key ends in the complement of its timestamp, in big-endian order.
uint64_t TimestampOf(const Slice& key) {
  uint64_t complement = 0;
  for (size_t index = key.size() - kTsBytes; index < key.size(); index++) {
    complement = complement << 8 | static_cast<uint8_t>(key[index]);
  }
  return ~complement;
}

class MaxTsCollector : public rocksdb::TablePropertiesCollector {
 public:
  // Tombstones count too: skipping one would revive the version that it deletes.
  Status AddUserKey(const Slice& key, const Slice&, rocksdb::EntryType, rocksdb::SequenceNumber,
                    uint64_t) override {
    if (key.size() >= kTsBytes) {
      max_ts_ = std::max(max_ts_, TimestampOf(key));
    }
    return Status::OK();
  }

  Status Finish(rocksdb::UserCollectedProperties* properties) override {
    properties->emplace(kMaxTsProperty, std::to_string(max_ts_));
    return Status::OK();
  }

  rocksdb::UserCollectedProperties GetReadableProperties() const override { return {}; }
  const char* Name() const override { return kMaxTsProperty; }

 private:
  uint64_t max_ts_ = 0;
};

class MaxTsCollectorFactory : public rocksdb::TablePropertiesCollectorFactory {
 public:
  rocksdb::TablePropertiesCollector* CreateTablePropertiesCollector(Context) override {
    return new MaxTsCollector();
  }

  const char* Name() const override { return kMaxTsProperty; }
};

bool MayHaveNewer(const rocksdb::TableProperties& table, uint64_t ts) {
  auto property = table.user_collected_properties.find(kMaxTsProperty);

  // A range tombstone deletes versions of any age.
  if (property == table.user_collected_properties.end() || table.num_range_deletions > 0) {
    return true;
  }

  const std::string& text = property->second;
  uint64_t max_ts = 0;
  auto parsed = std::from_chars(text.data(), text.data() + text.size(), max_ts);
  return parsed.ec != std::errc() || max_ts > ts;
}

// Stands for a snapshot whose pointer the Rust binding hides. A forward iterator asks its snapshot
// only for the sequence number; a point read would cast it to RocksDB's own class.
class SnapshotAt : public rocksdb::Snapshot {
 public:
  explicit SnapshotAt(rocksdb::SequenceNumber sequence) : sequence_(sequence) {}
  ~SnapshotAt() override = default;

  rocksdb::SequenceNumber GetSequenceNumber() const override { return sequence_; }
  int64_t GetUnixTime() const override { return 0; }
  uint64_t GetTimestamp() const override { return 0; }

 private:
  rocksdb::SequenceNumber sequence_;
};

}  // namespace

struct FilteredScan {
  SnapshotAt snapshot;
  std::string start;
  std::string end;
  Slice upper_bound;
  bool is_positioned;
  std::string error;
  // Declared last, so that it is destroyed before the fields that it points to.
  std::unique_ptr<rocksdb::Iterator> iter;
};

// The handles of the C API have the pointer to the C++ object, or the `Options`, as their first
// member.
extern "C" {

void engine_rocks_collect_max_ts(rocksdb::Options* options) {
  auto factory = std::make_shared<MaxTsCollectorFactory>();
  options->table_properties_collector_factories.push_back(factory);
}

FilteredScan* engine_rocks_scan_create(rocksdb::DB** db, rocksdb::ColumnFamilyHandle** cf,
                                       uint64_t sequence, RawBytes start, RawBytes end,
                                       uint64_t ts) {
  auto* scan = new FilteredScan{
      SnapshotAt(sequence), {start.data, start.len}, {end.data, end.len}, {}, false, {}, nullptr};
  scan->upper_bound = scan->end;

  rocksdb::ReadOptions options;
  options.snapshot = &scan->snapshot;
  options.iterate_upper_bound = &scan->upper_bound;
  options.total_order_seek = true;
  options.fill_cache = false;
  options.table_filter = [ts](const rocksdb::TableProperties& table) {
    return MayHaveNewer(table, ts);
  };

  scan->iter.reset((*db)->NewIterator(options, *cf));
  return scan;
}

// Returns false at the end, and after an error.
bool engine_rocks_scan_next(FilteredScan* scan, RawBytes* key, RawBytes* value) {
  rocksdb::Iterator& iter = *scan->iter;

  if (!scan->is_positioned) {
    iter.Seek(scan->start);
    scan->is_positioned = true;
  } else if (iter.Valid()) {
    iter.Next();
  }

  if (!iter.Valid()) {
    scan->error = iter.status().ok() ? "" : iter.status().ToString();
    return false;
  }
  *key = {iter.key().data(), iter.key().size()};
  *value = {iter.value().data(), iter.value().size()};
  return true;
}

// The result is empty if there was no error.
const char* engine_rocks_scan_error(const FilteredScan* scan) { return scan->error.c_str(); }

void engine_rocks_scan_destroy(FilteredScan* scan) { delete scan; }

}  // extern "C"
