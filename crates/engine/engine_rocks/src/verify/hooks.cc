// The extension points of RocksDB that the verification of a directory needs.

#include <cstring>
#include <memory>

#include <rocksdb/listener.h>
#include <rocksdb/options.h>
#include <rocksdb/sst_file_reader.h>
#include <rocksdb/wal_filter.h>

// These mirror the types of the same names in hooks.rs.

struct Tracker;

struct TrackerCalls {
  void (*on_sync)(const Tracker* tracker, const char* path);
  void (*drop_tracker)(Tracker* tracker);
};

namespace {

class SyncListener : public rocksdb::EventListener {
 public:
  SyncListener(Tracker* tracker, TrackerCalls calls) : tracker_(tracker), calls_(calls) {}
  ~SyncListener() override { calls_.drop_tracker(tracker_); }

  bool ShouldBeNotifiedOnFileIO() override { return true; }

  void OnFileSyncFinish(const rocksdb::FileOperationInfo& sync) override {
    if (sync.status.ok()) {
      calls_.on_sync(tracker_, sync.path.c_str());
    }
  }

 private:
  Tracker* tracker_;
  TrackerCalls calls_;
};

class StopReplay : public rocksdb::WalFilter {
 public:
  WalProcessingOption LogRecord(const rocksdb::WriteBatch&, rocksdb::WriteBatch*,
                                bool*) const override {
    return WalProcessingOption::kStopReplay;
  }

  const char* Name() const override { return "tikv-server.stop-replay"; }
};

}  // namespace

// The `rocksdb_options_t` of the C API has the `Options` as its only member.
extern "C" {

void engine_rocks_listen_to_syncs(rocksdb::Options* options, Tracker* tracker, TrackerCalls calls) {
  options->listeners.push_back(std::make_shared<SyncListener>(tracker, calls));
}

void engine_rocks_skip_wal_replay(rocksdb::Options* options) {
  // The options do not own their filter, so all share one that is never destroyed.
  static auto* filter = new StopReplay();
  options->wal_filter = filter;
}

// Like the C API, this sets `error` to a string that the caller frees.
void engine_rocks_open_sst(const rocksdb::Options* options, const char* path, char** error) {
  rocksdb::Status status = rocksdb::SstFileReader(*options).Open(path);

  if (!status.ok()) {
    *error = strdup(status.ToString().c_str());
  }
}

}  // extern "C"
