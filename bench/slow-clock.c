// Preloaded by instructions.py: slows the monotonic clock of the quick-script thread a thousandfold.
// Under callgrind, scripts would otherwise exceed their time limit and take the slow path.

#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t id, struct timespec *now) {
    static __thread int known, slow;
    int result = syscall(SYS_clock_gettime, id, now);
    if (!known) {
        char name[16];
        prctl(PR_GET_NAME, name);
        known = 1;
        slow = strcmp(name, "scripts") == 0;
    }
    if (slow && id == CLOCK_MONOTONIC) {
        now->tv_nsec = now->tv_sec % 1000 * 1000000 + now->tv_nsec / 1000;
        now->tv_sec /= 1000;
    }
    return result;
}
