// Preloaded into a server: shifts the clocks that this process sees, and no others.
//
// The variable CLOCK_SHIFTS names a file with a `struct shifts`, which `process_clocks.rs` writes.
// The kernel keeps the real time, so the deadlines that the process passes to it are shifted back.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define NANOS_PER_SECOND INT64_C(1000000000)

// Returns the C library's function of this name. The allocator calls some of these functions before
// any constructor has run.
#define ORIGINAL(name)                                                                             \
    ({                                                                                             \
        static void *address;                                                                      \
        if (!address) address = dlsym(RTLD_NEXT, #name);                                           \
        (typeof(&name))address;                                                                    \
    })

struct shifts {
    // How long the monotonic clocks have stood still. It changes only while the process is stopped.
    int64_t suspended_nanos;
    // It changes at any time. One byte cannot be read half written.
    int8_t wall_offset_seconds;
};

static const struct shifts no_shifts = {0, 0};
static const volatile struct shifts *shifts = &no_shifts;

[[gnu::constructor]] static void map_shifts(void) {
    const char *path = getenv("CLOCK_SHIFTS");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0) abort();

    void *mapped = mmap(nullptr, sizeof(struct shifts), PROT_READ, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) abort();

    close(fd);
    shifts = mapped;
}

// Returns what the process sees minus what the kernel has.
static int64_t shift_nanos(clockid_t clock_id) {
    switch (clock_id) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
        return shifts->wall_offset_seconds * NANOS_PER_SECOND;
    // As in a paused virtual machine, not even CLOCK_BOOTTIME counts the suspend.
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_COARSE:
    case CLOCK_MONOTONIC_RAW:
    case CLOCK_BOOTTIME:
        return -shifts->suspended_nanos;
    default:
        return 0;
    }
}

static struct timespec shifted(struct timespec point, int64_t nanos) {
    // A deadline that stands for "never" must not overflow.
    if (point.tv_sec > INT32_MAX * INT64_C(2) || point.tv_sec < 0) return point;

    int64_t total = point.tv_sec * NANOS_PER_SECOND + point.tv_nsec + nanos;
    if (total < 0) total = 0;

    point.tv_sec = total / NANOS_PER_SECOND;
    point.tv_nsec = total % NANOS_PER_SECOND;
    return point;
}

int clock_gettime(clockid_t clock_id, struct timespec *now) {
    int64_t shift;

    // A thread that is suspended within this loop must not apply the new shift to the old time.
    do {
        shift = shift_nanos(clock_id);
        if (ORIGINAL(clock_gettime)(clock_id, now) != 0) return -1;
    } while (shift != shift_nanos(clock_id));

    *now = shifted(*now, shift);
    return 0;
}

int gettimeofday(struct timeval *restrict now, [[maybe_unused]] void *restrict zone) {
    struct timespec precise;
    if (clock_gettime(CLOCK_REALTIME, &precise) != 0) return -1;

    now->tv_sec = precise.tv_sec;
    now->tv_usec = precise.tv_nsec / 1000;
    return 0;
}

int pthread_cond_clockwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           clockid_t clock_id, const struct timespec *restrict deadline) {
    struct timespec real_deadline = shifted(*deadline, -shift_nanos(clock_id));

    return ORIGINAL(pthread_cond_clockwait)(condition, mutex, clock_id, &real_deadline);
}

int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict deadline) {
    // A condition variable does not tell its clock, but no machine has been up for 30 years.
    clockid_t clock_id = deadline->tv_sec > 1000000000 ? CLOCK_REALTIME : CLOCK_MONOTONIC;

    return pthread_cond_clockwait(condition, mutex, clock_id, deadline);
}

// Rust's standard library and Abseil wait on a futex until an absolute deadline.
long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) arguments[index] = va_arg(list, long);
    va_end(list);

    int operation = (int)arguments[1];
    const struct timespec *deadline = (const struct timespec *)arguments[3];
    struct timespec real_deadline;

    if (number == SYS_futex && (operation & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && deadline) {
        clockid_t clock_id = (operation & FUTEX_CLOCK_REALTIME) ? CLOCK_REALTIME : CLOCK_MONOTONIC;

        real_deadline = shifted(*deadline, -shift_nanos(clock_id));
        arguments[3] = (long)&real_deadline;
    }

    return ORIGINAL(syscall)(number, arguments[0], arguments[1], arguments[2], arguments[3],
                             arguments[4], arguments[5]);
}
