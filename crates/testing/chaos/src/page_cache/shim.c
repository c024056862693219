/* Preloaded into a server: records in a journal which of its writes are not synced yet.
 *
 * The shim changes no result of any call. `journal.rs` defines the record format and reads it.
 * The environment variable POWER_LOSS_JOURNAL names the journal, which must exist.
 * POWER_LOSS_LISTINGS names the directory for the listings that `entries.rs` reads.
 * While the file that SLOW_DISK_FLAG names exists, every sync takes 200 ms longer.
 * While the file that UNEVEN_DISK_FLAG names exists, some syncs and positioned writes are delayed.
 * While the file that STALLED_WAL_FLAG names exists, every write to RocksDB's WAL takes 1 s longer.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum kind { SIZE = 1, OLD_BYTES = 2, OLD_ZEROS = 3, TRUNCATED = 4, SYNCED = 5 };

/* The size divides a page, so SIGKILL cannot leave half a record. */
struct record {
    uint64_t kind, device, inode, offset, length;
    unsigned char bytes[24];
};
static_assert(sizeof(struct record) == 64, "journal.rs reads records of 64 bytes");

static int journal = -1;
static const char *listings;
static const char *slow_flag;
static const char *uneven_flag;
static const char *stalled_wal_flag;

[[gnu::constructor]] static void open_journal(void) {
    const char *path = getenv("POWER_LOSS_JOURNAL");
    if (path && (journal = open(path, O_WRONLY | O_APPEND | O_CLOEXEC)) < 0) abort();
    listings = getenv("POWER_LOSS_LISTINGS");
    slow_flag = getenv("SLOW_DISK_FLAG");
    uneven_flag = getenv("UNEVEN_DISK_FLAG");
    stalled_wal_flag = getenv("STALLED_WAL_FLAG");
}

/* Delays one call in three by 10 to 80 ms. */
static void delay_unevenly(void) {
    int saved_errno = errno;
    if (uneven_flag && access(uneven_flag, F_OK) == 0 && random() % 3 == 0)
        usleep(10000 + random() % 70000);
    errno = saved_errno;
}

/* RocksDB names its WAL files by number, as in "db/000004.log". */
static bool is_wal(int fd) {
    char link[32];
    char path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0) return false;

    return fnmatch("*/db/[0-9]*.log", path, 0) == 0;
}

static void stall_wal(int fd) {
    int saved_errno = errno;
    if (stalled_wal_flag && access(stalled_wal_flag, F_OK) == 0 && is_wal(fd)) sleep(1);
    errno = saved_errno;
}

/* A lost record would make a later verdict wrong, so a failure ends the process. */
static void append(enum kind kind, const struct stat *file, off_t offset, off_t length,
                   const unsigned char *bytes) {
    struct record record = {kind, file->st_dev, file->st_ino, offset, length, {0}};
    if (bytes) memcpy(record.bytes, bytes, length);
    if (syscall(SYS_write, journal, &record, sizeof record) != sizeof record) abort();
}

static bool is_tracked(int fd, struct stat *file) {
    return journal >= 0 && fstat(fd, file) == 0 && S_ISREG(file->st_mode);
}

/* Records the bytes from `offset` to `end`, which are about to be overwritten. */
static void save(int fd, const struct stat *file, off_t offset, off_t end) {
    static const unsigned char zeros[4096];
    const ssize_t piece = sizeof(((struct record *)0)->bytes);
    unsigned char page[sizeof zeros];
    char path[32];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd); /* `fd` may be write-only. */
    int reader = open(path, O_RDONLY | O_CLOEXEC);
    if (reader < 0) return; /* Not a file of the data directory. */
    while (offset < end) {
        size_t wanted = end - offset < (off_t)sizeof page ? (size_t)(end - offset) : sizeof page;
        ssize_t got = pread(reader, page, wanted, offset);
        if (got <= 0) break;
        if (memcmp(page, zeros, got) == 0) {
            append(OLD_ZEROS, file, offset, got, nullptr);
        } else {
            for (ssize_t at = 0; at < got; at += piece)
                append(OLD_BYTES, file, offset + at, got - at < piece ? got - at : piece, page + at);
        }
        offset += got;
    }
    close(reader);
}

/* Called before `length` bytes are written at `offset`, or at the file position if that is -1. */
static void before_write(int fd, off_t offset, size_t length) {
    int saved_errno = errno;
    struct stat file;
    if (is_tracked(fd, &file)) {
        append(SIZE, &file, file.st_size, 0, nullptr);
        if (fcntl(fd, F_GETFL) & O_APPEND) offset = file.st_size;
        if (offset < 0) offset = lseek(fd, 0, SEEK_CUR);
        off_t end = offset + (off_t)length < file.st_size ? offset + (off_t)length : file.st_size;
        if (offset >= 0 && offset < end) save(fd, &file, offset, end);
    }
    errno = saved_errno;
}

static void write_listing(int directory_fd, const char *path) {
    FILE *listing = fopen(path, "we");
    DIR *directory = fdopendir(openat(directory_fd, ".", O_RDONLY | O_CLOEXEC));
    if (!listing || !directory) abort();

    for (struct dirent *entry = readdir(directory); entry; entry = readdir(directory)) {
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0)
            fprintf(listing, "%ju %s\n", (uintmax_t)entry->d_ino, entry->d_name);
    }

    closedir(directory);
    if (fclose(listing) != 0) abort();
}

/* Makes the present entries of a directory its durable ones. */
static void record_entries(int fd, const struct stat *directory) {
    /* Without the lock, an older listing could replace a newer one. */
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

    char staged[PATH_MAX];
    char path[PATH_MAX];
    snprintf(staged, sizeof staged, "%s/staged", listings);
    snprintf(path, sizeof path, "%s/%ju-%ju", listings, (uintmax_t)directory->st_dev,
             (uintmax_t)directory->st_ino);

    pthread_mutex_lock(&lock);
    write_listing(fd, staged);
    if (rename(staged, path) != 0) abort();
    pthread_mutex_unlock(&lock);
}

/* A sync covers only what was written before it began. */
static int recorded_sync(long call, int fd) {
    struct stat file, records;
    bool tracked = fstat(journal, &records) == 0 && is_tracked(fd, &file);
    if (slow_flag && access(slow_flag, F_OK) == 0) usleep(200000);
    delay_unevenly();

    struct stat directory;
    if (listings && fstat(fd, &directory) == 0 && S_ISDIR(directory.st_mode))
        record_entries(fd, &directory);

    int result = syscall(call, fd);
    if (tracked && result == 0) append(SYNCED, &file, file.st_size, records.st_size, nullptr);
    return result;
}

int fsync(int fd) { return recorded_sync(SYS_fsync, fd); }

int fdatasync(int fd) { return recorded_sync(SYS_fdatasync, fd); }

ssize_t write(int fd, const void *bytes, size_t length) {
    stall_wal(fd);
    before_write(fd, -1, length);
    return syscall(SYS_write, fd, bytes, length);
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    size_t length = 0;
    for (int part = 0; part < count; part++) length += parts[part].iov_len;
    before_write(fd, -1, length);
    return syscall(SYS_writev, fd, parts, count);
}

ssize_t pwrite(int fd, const void *bytes, size_t length, off_t offset) {
    delay_unevenly();
    before_write(fd, offset, length);
    return syscall(SYS_pwrite64, fd, bytes, length, offset);
}

ssize_t copy_file_range(int from, off64_t *from_offset, int fd, off64_t *offset, size_t length,
                        unsigned flags) {
    before_write(fd, offset ? *offset : -1, length);
    return syscall(SYS_copy_file_range, from, from_offset, fd, offset, length, flags);
}

int fallocate(int fd, int mode, off_t offset, off_t length) {
    before_write(fd, 0, 0);
    return syscall(SYS_fallocate, fd, mode, offset, length);
}

int ftruncate(int fd, off_t length) {
    struct stat file;
    before_write(fd, 0, 0);
    if (is_tracked(fd, &file)) append(TRUNCATED, &file, length, 0, nullptr);
    return syscall(SYS_ftruncate, fd, length);
}

/* On 64-bit Linux these are the same functions under a second name. */
ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    return pwrite(fd, bytes, length, offset);
}

int fallocate64(int fd, int mode, off64_t offset, off64_t length) {
    return fallocate(fd, mode, offset, length);
}

int ftruncate64(int fd, off64_t length) { return ftruncate(fd, length); }
