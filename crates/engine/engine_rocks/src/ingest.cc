// Ingests external SSTs into several column families at once, which the C API cannot do.

#include <algorithm>
#include <cstring>
#include <iterator>
#include <optional>
#include <vector>

#include <rocksdb/db.h>
#include <rocksdb/options.h>
#include <rocksdb/snapshot.h>

// Each attempt waits for a flush, so only a new race with another one makes it fail again.
constexpr int kAttemptsMax = 100;

// A `rocksdb_t` and a `rocksdb_column_family_handle_t` of the C API begin with a pointer to the
// C++ object.

// It mirrors the struct of the same name in ffi.rs.
struct ExternalFile {
  rocksdb::ColumnFamilyHandle** cf;
  const char* path;
};

// Like the C API, this sets `error` to a string that the caller frees.
extern "C" void engine_rocks_ingest(rocksdb::DB** db, const ExternalFile* files, size_t count,
                                    bool verifies_checksums, char** error) {
  rocksdb::IngestExternalFileOptions options;
  options.move_files = true;
  options.verify_checksums_before_ingest = verifies_checksums;

  // By default the index and the filter of each file enter the block cache, where those of a bulk
  // load would displace blocks that are in use.
  options.fill_cache = false;

  // RocksDB takes one argument for each column family. Of its overlapping files, the last wins.
  std::vector<rocksdb::IngestExternalFileArg> args;
  for (size_t index = 0; index < count; index++) {
    rocksdb::ColumnFamilyHandle* cf = *files[index].cf;

    auto arg = std::ranges::find(args, cf, &rocksdb::IngestExternalFileArg::column_family);
    if (arg == args.end()) {
      args.emplace_back();
      arg = std::prev(args.end());
      arg->column_family = cf;
      arg->options = options;
    }
    arg->external_files.emplace_back(files[index].path);
  }

  // Without any snapshot, a file in an empty range keeps the sequence number 0. A snapshot that is
  // taken while RocksDB writes its MANIFEST would see that file, and miss another that has got a
  // new number. Beside this snapshot all files get new numbers, which RocksDB publishes together.
  std::optional<rocksdb::ManagedSnapshot> snapshot;
  if (args.size() > 1) {
    snapshot.emplace(*db);
  }

  // RocksDB flushes first if a file overlaps a memtable. If an earlier flush of one of the column
  // families is just ending, it may still see that memtable afterwards. It then adds no file, and
  // asks for another attempt.
  rocksdb::Status status = (*db)->IngestExternalFiles(args);
  for (int attempt = 1; status.IsTryAgain() && attempt < kAttemptsMax; attempt++) {
    status = (*db)->IngestExternalFiles(args);
  }

  if (!status.ok()) {
    *error = strdup(status.ToString().c_str());
  }
}
