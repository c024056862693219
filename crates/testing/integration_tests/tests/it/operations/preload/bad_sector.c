// Fails each read of one byte of one file with EIO, in a process that preloads this library.
// The variable BAD_SECTOR has the device, the inode and the offset.

#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static unsigned long bad_device;
static unsigned long bad_inode;
static long bad_offset;

[[gnu::constructor]] static void read_variable(void) {
    const char *value = getenv("BAD_SECTOR");

    if (!value || sscanf(value, "%lu %lu %ld", &bad_device, &bad_inode, &bad_offset) != 3) {
        abort();
    }
}

static bool is_bad_file(int fd) {
    struct stat file;

    return fstat(fd, &file) == 0 && file.st_dev == bad_device && file.st_ino == bad_inode;
}

static bool has_bad_offset(off_t start, size_t length) {
    return start <= bad_offset && bad_offset < start + (off_t)length;
}

ssize_t read(int fd, void *buffer, size_t length) {
    if (is_bad_file(fd) && has_bad_offset(lseek(fd, 0, SEEK_CUR), length)) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_read, fd, buffer, length);
}

ssize_t pread(int fd, void *buffer, size_t length, off_t start) {
    if (has_bad_offset(start, length) && is_bad_file(fd)) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_pread64, fd, buffer, length, start);
}

ssize_t pread64(int fd, void *buffer, size_t length, off64_t start) {
    return pread(fd, buffer, length, start);
}
