// Prints "fsync <PATH>" to standard error for each fsync.

#define _GNU_SOURCE
#include <limits.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int fd) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);

    char path[PATH_MAX];
    ssize_t length = readlink(link, path, sizeof path);
    if (length > 0) {
        dprintf(STDERR_FILENO, "fsync <%.*s>\n", (int)length, path);
    }

    return syscall(SYS_fsync, fd);
}
