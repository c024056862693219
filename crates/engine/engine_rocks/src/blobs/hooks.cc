// The calls and extension points of RocksDB that its C API lacks. Their logic is in hooks.rs.

#include <cstdint>
#include <cstdio>
#include <cstring>
#include <memory>
#include <string>
#include <utility>

#include <rocksdb/compaction_filter.h>
#include <rocksdb/db.h>
#include <rocksdb/listener.h>
#include <rocksdb/metadata.h>
#include <rocksdb/options.h>
#include <rocksdb/table_properties.h>

using rocksdb::CompactionFilter;
using rocksdb::CompactionFilterFactory;
using rocksdb::Slice;
using rocksdb::Status;

// These two mirror the structs of the same names in hooks.rs.

struct Bytes {
  const char* data;
  size_t len;
};

struct CollectorCalls {
  const char* property_name;
  void* (*create)();
  void (*add)(void* collector, Bytes key, Bytes blob_index);
  Bytes (*finish)(void* collector);
  void (*destroy)(void* collector);
};

namespace {

Bytes ToBytes(const Slice& slice) { return {slice.data(), slice.size()}; }

// Passes the blob indexes of a new SST on, and stores the result as a table property.
class Collector : public rocksdb::TablePropertiesCollector {
 public:
  explicit Collector(CollectorCalls calls) : calls_(calls), state_(calls.create()) {}
  ~Collector() override { calls_.destroy(state_); }

  Status AddUserKey(const Slice& key, const Slice& value, rocksdb::EntryType type,
                    rocksdb::SequenceNumber, uint64_t) override {
    if (type == rocksdb::kEntryBlobIndex) {
      calls_.add(state_, ToBytes(key), ToBytes(value));
    }
    return Status::OK();
  }

  Status Finish(rocksdb::UserCollectedProperties* properties) override {
    Bytes property = calls_.finish(state_);
    if (property.len > 0) {
      properties->emplace(calls_.property_name, std::string(property.data, property.len));
    }
    return Status::OK();
  }

  rocksdb::UserCollectedProperties GetReadableProperties() const override { return {}; }
  const char* Name() const override { return calls_.property_name; }

 private:
  CollectorCalls calls_;
  void* state_;
};

class CollectorFactory : public rocksdb::TablePropertiesCollectorFactory {
 public:
  explicit CollectorFactory(CollectorCalls calls) : calls_(calls) {}

  rocksdb::TablePropertiesCollector* CreateTablePropertiesCollector(Context) override {
    return new Collector(calls_);
  }

  const char* Name() const override { return calls_.property_name; }

 private:
  CollectorCalls calls_;
};

// Keeps every blob without reading it. All other entries go to the inner filter.
class BlobKeepingFilter : public CompactionFilter {
 public:
  explicit BlobKeepingFilter(std::unique_ptr<CompactionFilter> inner) : inner_(std::move(inner)) {}

  // This is the only method that a filter of the C API overrides.
  bool Filter(int level, const Slice& key, const Slice& value, std::string* new_value,
              bool* is_changed) const override {
    return inner_->Filter(level, key, value, new_value, is_changed);
  }

  // With the default result, RocksDB would read the blob and call `Filter`.
  Decision FilterBlobByKey(int, const Slice&, std::string*, std::string*) const override {
    return Decision::kKeep;
  }

  const char* Name() const override { return inner_->Name(); }

 private:
  std::unique_ptr<CompactionFilter> inner_;
};

class BlobKeepingFilterFactory : public CompactionFilterFactory {
 public:
  explicit BlobKeepingFilterFactory(std::shared_ptr<CompactionFilterFactory> inner)
      : inner_(std::move(inner)) {}

  std::unique_ptr<CompactionFilter> CreateCompactionFilter(
      const CompactionFilter::Context& context) override {
    return std::make_unique<BlobKeepingFilter>(inner_->CreateCompactionFilter(context));
  }

  const char* Name() const override { return inner_->Name(); }

 private:
  std::shared_ptr<CompactionFilterFactory> inner_;
};

class ReadListener : public rocksdb::EventListener {
 public:
  explicit ReadListener(void (*on_read)(Bytes path)) : on_read_(on_read) {}

  bool ShouldBeNotifiedOnFileIO() override { return true; }

  void OnFileReadFinish(const rocksdb::FileOperationInfo& read) override {
    on_read_(ToBytes(read.path));
  }

 private:
  void (*on_read_)(Bytes path);
};

// No output of a failed compaction enters the manifest. RocksDB deletes those that are complete,
// which leaves the last blob file. A failed flush deletes all its files.
class FailedCompactionListener : public rocksdb::EventListener {
 public:
  void OnSubcompactionBegin(const rocksdb::SubcompactionJobInfo&) override { last_path_.clear(); }

  void OnBlobFileCreationStarted(const rocksdb::BlobFileCreationBriefInfo& file) override {
    last_path_ = file.file_path;
  }

  // RocksDB calls this only after `OnSubcompactionBegin`.
  void OnSubcompactionCompleted(const rocksdb::SubcompactionJobInfo& job) override {
    if (!job.status.ok() && !last_path_.empty()) {
      // After a failure, the next start removes the file.
      std::remove(last_path_.c_str());
    }
  }

 private:
  // A subcompaction runs on one thread.
  static inline thread_local std::string last_path_;
};

}  // namespace

// The `rocksdb_options_t` of the C API has the `Options` as its only member.
extern "C" {

void engine_rocks_add_collector(rocksdb::Options* options, CollectorCalls calls) {
  auto factory = std::make_shared<CollectorFactory>(calls);
  options->table_properties_collector_factories.push_back(std::move(factory));
}

void engine_rocks_hide_blobs_from_filter(rocksdb::Options* options) {
  auto& factory = options->compaction_filter_factory;
  factory = std::make_shared<BlobKeepingFilterFactory>(factory);
}

void engine_rocks_listen_to_reads(rocksdb::Options* options, void (*on_read)(Bytes path)) {
  options->listeners.push_back(std::make_shared<ReadListener>(on_read));
}

void engine_rocks_remove_files_of_failed_compactions(rocksdb::Options* options) {
  options->listeners.push_back(std::make_shared<FailedCompactionListener>());
}

// Likewise, a `rocksdb_t` has the pointer to the `DB` as its only member.
void engine_rocks_list_blob_files(rocksdb::DB** db, void* files,
                                  void (*add)(void* files, uint64_t number, uint64_t bytes)) {
  rocksdb::ColumnFamilyMetaData default_cf;
  (*db)->GetColumnFamilyMetaData(&default_cf);

  for (const auto& file : default_cf.blob_files) {
    add(files, file.blob_file_number, file.blob_file_size);
  }
}

// The C API drops the status of this call. Each of the three pointers after `cf` may be null.
void engine_rocks_compact_range(rocksdb::DB** db, rocksdb::ColumnFamilyHandle** cf,
                                const Bytes* start, const Bytes* end,
                                const double* blob_age_cutoff, char** error) {
  rocksdb::CompactRangeOptions options;
  options.exclusive_manual_compaction = false;
  options.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForceOptimized;

  if (blob_age_cutoff != nullptr) {
    options.blob_garbage_collection_policy = rocksdb::BlobGarbageCollectionPolicy::kForce;
    options.blob_garbage_collection_age_cutoff = *blob_age_cutoff;
  }

  Slice start_key = start ? Slice(start->data, start->len) : Slice();
  Slice end_key = end ? Slice(end->data, end->len) : Slice();
  Status status =
      (*db)->CompactRange(options, *cf, start ? &start_key : nullptr, end ? &end_key : nullptr);

  if (!status.ok()) {
    *error = strdup(status.ToString().c_str());
  }
}

}  // extern "C"
