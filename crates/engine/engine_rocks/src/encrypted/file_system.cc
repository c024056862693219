// A file system whose files may begin with an encryption header. The keys are behind hooks.rs.
//
// RocksDB's own encrypted file system assumes one header length for all files, so it cannot open a
// directory that is partly plain. This one uses only its classes for single files.

#include <cstdint>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include <rocksdb/env.h>
#include <rocksdb/env_encryption.h>
#include <rocksdb/file_system.h>

using rocksdb::FileOptions;
using rocksdb::IODebugContext;
using rocksdb::IOOptions;
using rocksdb::IOStatus;
using rocksdb::Slice;
using rocksdb::Status;

// It mirrors the struct of the same name in RocksDB's db/c.cc, which frees it.
struct rocksdb_env_t {
  rocksdb::Env* rep;
  bool is_default;
};

// These mirror the types of the same names in hooks.rs.

struct DataFiles;
struct Content;

enum class Failure { kIo, kNotFound, kNoSpace, kCorruption };

struct FileCalls {
  size_t header_bytes;
  Content* (*new_header)(const DataFiles* files, char* header, IOStatus* status);
  Content* (*read_header)(const DataFiles* files, const char* path, IOStatus* status);
  uint64_t (*size)(const DataFiles* files, const char* path, IOStatus* status);
  void (*apply)(const Content* content, uint64_t offset, char* data, size_t len, IOStatus* status);
  void (*drop_content)(Content* content);
  void (*drop_files)(DataFiles* files);
};

namespace {

// The keystream of one file. RocksDB's offsets include the header, and its reads are concurrent.
class Keystream : public rocksdb::BlockAccessCipherStream {
 public:
  Keystream(Content* content, FileCalls calls) : content_(content), calls_(calls) {}
  ~Keystream() override { calls_.drop_content(content_); }

  Status Encrypt(uint64_t offset, char* data, size_t len) override {
    IOStatus status;
    calls_.apply(content_, offset - calls_.header_bytes, data, len, &status);
    return status;
  }

  Status Decrypt(uint64_t offset, char* data, size_t len) override {
    return Encrypt(offset, data, len);
  }

  // Only the default versions of the two methods above call the rest.
  size_t BlockSize() override { return 1; }

 protected:
  void AllocateScratch(std::string&) override {}
  Status EncryptBlock(uint64_t, char*, char*) override { return Status::NotSupported(); }
  Status DecryptBlock(uint64_t, char*, char*) override { return Status::NotSupported(); }

 private:
  Content* content_;
  FileCalls calls_;
};

class EncryptedFileSystem : public rocksdb::FileSystemWrapper {
 public:
  EncryptedFileSystem(DataFiles* files, FileCalls calls)
      : FileSystemWrapper(rocksdb::FileSystem::Default()), files_(files), calls_(calls) {}
  ~EncryptedFileSystem() override { calls_.drop_files(files_); }

  const char* Name() const override { return "tikv-server.encrypted"; }

  IOStatus NewSequentialFile(const std::string& path, const FileOptions& options,
                             std::unique_ptr<rocksdb::FSSequentialFile>* file,
                             IODebugContext* debug) override {
    IOStatus status = target()->NewSequentialFile(path, options, file, debug);
    auto keystream = ReadHeader(path, &status);

    if (keystream) {
      status = (*file)->Skip(calls_.header_bytes);
    }
    return Wrap<rocksdb::EncryptedSequentialFile>(status, std::move(keystream), file);
  }

  IOStatus NewRandomAccessFile(const std::string& path, const FileOptions& options,
                               std::unique_ptr<rocksdb::FSRandomAccessFile>* file,
                               IODebugContext* debug) override {
    IOStatus status = target()->NewRandomAccessFile(path, options, file, debug);
    auto keystream = ReadHeader(path, &status);

    return Wrap<rocksdb::EncryptedRandomAccessFile>(status, std::move(keystream), file);
  }

  IOStatus NewWritableFile(const std::string& path, const FileOptions& options,
                           std::unique_ptr<rocksdb::FSWritableFile>* file,
                           IODebugContext* debug) override {
    IOStatus status;
    std::string header(calls_.header_bytes, '\0');
    auto keystream = KeystreamOf(calls_.new_header(files_, header.data(), &status));

    if (status.ok()) {
      status = target()->NewWritableFile(path, options, file, debug);
    }
    if (status.ok() && keystream) {
      status = (*file)->Append(header, options.io_options, debug);
    }

    // Without the sync, a power loss could keep later pages and lose the header.
    if (status.ok() && keystream) {
      status = (*file)->Sync(options.io_options, debug);
    }
    return Wrap<rocksdb::EncryptedWritableFile>(status, std::move(keystream), file);
  }

  IOStatus GetFileSize(const std::string& path, const IOOptions& options, uint64_t* size,
                       IODebugContext* debug) override {
    // The target's errors name the file.
    IOStatus status = target()->GetFileSize(path, options, size, debug);
    if (status.ok()) {
      *size = calls_.size(files_, path.c_str(), &status);
    }
    return status;
  }

  // The wrapper would ask the target. The base class calls `GetFileSize` above.
  IOStatus GetChildrenFileAttributes(const std::string& directory, const IOOptions& options,
                                     std::vector<rocksdb::FileAttributes>* children,
                                     IODebugContext* debug) override {
    return FileSystem::GetChildrenFileAttributes(directory, options, children, debug);
  }

  // The classes of encrypted files have no asynchronous reads.
  void SupportedOps(int64_t& operations) override {
    operations = 1 << rocksdb::FSSupportedOps::kFSPrefetch;
  }

  // The rest would bypass the cipher, or use a keystream twice. With the engine's options, RocksDB
  // calls only the first, to trim a preallocated WAL file, and tolerates the error.

  IOStatus ReopenWritableFile(const std::string& path, const FileOptions&,
                              std::unique_ptr<rocksdb::FSWritableFile>*, IODebugContext*) override {
    return Reject(path);
  }

  IOStatus ReuseWritableFile(const std::string& path, const std::string&, const FileOptions&,
                             std::unique_ptr<rocksdb::FSWritableFile>*, IODebugContext*) override {
    return Reject(path);
  }

  IOStatus NewRandomRWFile(const std::string& path, const FileOptions&,
                           std::unique_ptr<rocksdb::FSRandomRWFile>*, IODebugContext*) override {
    return Reject(path);
  }

  IOStatus NewMemoryMappedFileBuffer(const std::string& path,
                                     std::unique_ptr<rocksdb::MemoryMappedFileBuffer>*) override {
    return Reject(path);
  }

  IOStatus Truncate(const std::string& path, size_t, const IOOptions&, IODebugContext*) override {
    return Reject(path);
  }

 private:
  static IOStatus Reject(const std::string& path) {
    return IOStatus::NotSupported("a file of an encrypted directory is written once", path);
  }

  std::unique_ptr<Keystream> KeystreamOf(Content* content) const {
    return content ? std::make_unique<Keystream>(content, calls_) : nullptr;
  }

  // Returns null if the file is plain, or if `status` is or becomes an error.
  std::unique_ptr<Keystream> ReadHeader(const std::string& path, IOStatus* status) const {
    if (!status->ok()) {
      return nullptr;
    }
    return KeystreamOf(calls_.read_header(files_, path.c_str(), status));
  }

  template <typename Encrypted, typename File>
  IOStatus Wrap(IOStatus status, std::unique_ptr<Keystream> keystream,
                std::unique_ptr<File>* file) const {
    if (!status.ok()) {
      file->reset();
    } else if (keystream) {
      *file =
          std::make_unique<Encrypted>(std::move(*file), std::move(keystream), calls_.header_bytes);
    }
    return status;
  }

  DataFiles* files_;
  FileCalls calls_;
};

}  // namespace

extern "C" {

rocksdb_env_t* engine_rocks_new_encrypted_env(DataFiles* files, FileCalls calls) {
  auto file_system = std::make_shared<EncryptedFileSystem>(files, calls);

  // The threads are those of the default Env.
  return new rocksdb_env_t{rocksdb::NewCompositeEnv(file_system).release(), false};
}

void engine_rocks_fail(IOStatus* status, Failure failure, const char* text, size_t len) {
  Slice message(text, len);

  switch (failure) {
    case Failure::kIo:
      *status = IOStatus::IOError(message);
      break;
    case Failure::kNotFound:
      *status = IOStatus::PathNotFound(message);
      break;
    case Failure::kNoSpace:
      *status = IOStatus::NoSpace(message);
      status->SetRetryable(true);
      break;
    case Failure::kCorruption:
      *status = IOStatus::Corruption(message);
      break;
  }
}

}  // extern "C"
