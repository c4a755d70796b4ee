/* A fast monotonic clock, loaded into a node with LD_PRELOAD.
 *
 * The clock runs CLOCK_SPEED times as fast, and every wait is shortened to match. The
 * wall clock is unchanged, so that a node can restart at normal speed. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <poll.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>

#define BILLION 1000000000L
#define REAL(name) \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

static long speed = 1;

__attribute__((constructor)) static void begin(void) {
    const char *text = getenv("CLOCK_SPEED");
    if (text) speed = atol(text);
}

/* Converts a duration or a deadline to real time, rounding up. */
static struct timespec slowed(const struct timespec *time) {
    long nanos = (time->tv_sec % speed * BILLION + time->tv_nsec) / speed + 1;
    return (struct timespec){time->tv_sec / speed + nanos / BILLION, nanos % BILLION};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    REAL(clock_gettime);
    int result = real(clock, time);
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME) {
        long nanos = time->tv_nsec * speed;
        *time = (struct timespec){time->tv_sec * speed + nanos / BILLION, nanos % BILLION};
    }
    return result;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *rest) {
    REAL(clock_nanosleep);
    struct timespec shorter = slowed(time);
    return real(clock, flags, &shorter, rest);
}

int epoll_wait(int epoll, struct epoll_event *events, int count, int millis) {
    REAL(epoll_wait);
    if (millis <= 0) return real(epoll, events, count, millis);
    /* The shorter wait may be a fraction of a millisecond. */
    struct timespec shorter = slowed(&(struct timespec){millis / 1000, millis % 1000 * 1000000L});
    ppoll(&(struct pollfd){epoll, POLLIN, 0}, 1, &shorter, NULL);
    return real(epoll, events, count, 0);
}

/* Rust's locks and condition variables wait on futexes through this function. */
long syscall(long number, ...) {
    REAL(syscall);
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) arguments[at] = va_arg(list, long);
    va_end(list);
    int operation = (int)arguments[1] & ~FUTEX_PRIVATE_FLAG;
    struct timespec shorter;
    if (number == SYS_futex && (operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET) && arguments[3]) {
        shorter = slowed((const struct timespec *)arguments[3]);
        arguments[3] = (long)&shorter;
    }
    return real(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
