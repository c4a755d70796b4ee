/* I/O error injection, loaded into a node with LD_PRELOAD.
 *
 * While the node runs, a test writes a plan to the file that KONTIKI_TEST_FAULTS names: the kind of call
 * to fail, the errno, a path substring to match, the number of calls to skip, and the number to fail. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { NONE, OPEN, READ, WRITE, SYNC, RENAME, UNLINK, TRUNCATE, MKDIR, LIST };

struct plan {
    int call, error, skip, count, hits;
    char part[108];
};
static struct plan *plan;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("KONTIKI_TEST_FAULTS");
    int fd = path ? syscall(SYS_openat, AT_FDCWD, path, O_RDWR | O_CLOEXEC) : -1;
    if (fd < 0) return;
    /* The test's strace is not an ancestor of the node, which Yama otherwise requires without root. */
    prctl(PR_SET_PTRACER, PR_SET_PTRACER_ANY, 0, 0, 0);
    void *page = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (page != MAP_FAILED) plan = page;
    syscall(SYS_close, fd);
}

static int fails(int call, const char *path) {
    if (!plan || __atomic_load_n(&plan->call, __ATOMIC_ACQUIRE) != call) return 0;
    if (!path || !strstr(path, plan->part)) return 0;
    if (__atomic_fetch_sub(&plan->skip, 1, __ATOMIC_RELAXED) > 0) return 0;
    if (__atomic_fetch_sub(&plan->count, 1, __ATOMIC_RELAXED) <= 0) return 0;
    __atomic_fetch_add(&plan->hits, 1, __ATOMIC_RELAXED);
    errno = plan->error;
    return 1;
}

static int fails_at(int call, int fd) {
    if (!plan || plan->call != call) return 0;
    char link[32], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length <= 0) return 0;
    path[length] = 0;
    return fails(call, path);
}

#define REAL(name) ((__typeof__(&name))next(#name))
static void *next(const char *name) { return dlsym(RTLD_NEXT, name); }

#define MODE(flags)                                   \
    mode_t mode = 0;                                  \
    if ((flags) & (O_CREAT | __O_TMPFILE)) {          \
        va_list more;                                 \
        va_start(more, flags);                        \
        mode = va_arg(more, mode_t);                  \
        va_end(more);                                 \
    }
int open(const char *path, int flags, ...) {
    MODE(flags)
    return fails(OPEN, path) ? -1 : REAL(open)(path, flags, mode);
}
int open64(const char *path, int flags, ...) {
    MODE(flags)
    return fails(OPEN, path) ? -1 : REAL(open64)(path, flags, mode);
}
ssize_t read(int fd, void *to, size_t size) {
    return fails_at(READ, fd) ? -1 : REAL(read)(fd, to, size);
}
ssize_t pread64(int fd, void *to, size_t size, off64_t at) {
    return fails_at(READ, fd) ? -1 : REAL(pread64)(fd, to, size, at);
}
ssize_t write(int fd, const void *from, size_t size) {
    return fails_at(WRITE, fd) ? -1 : REAL(write)(fd, from, size);
}
ssize_t pwrite64(int fd, const void *from, size_t size, off64_t at) {
    return fails_at(WRITE, fd) ? -1 : REAL(pwrite64)(fd, from, size, at);
}
int fsync(int fd) { return fails_at(SYNC, fd) ? -1 : REAL(fsync)(fd); }
int fdatasync(int fd) { return fails_at(SYNC, fd) ? -1 : REAL(fdatasync)(fd); }
int rename(const char *from, const char *to) {
    return fails(RENAME, to) ? -1 : REAL(rename)(from, to);
}
int unlink(const char *path) { return fails(UNLINK, path) ? -1 : REAL(unlink)(path); }
int unlinkat(int fd, const char *path, int flags) {
    return fails_at(UNLINK, fd) ? -1 : REAL(unlinkat)(fd, path, flags);
}
int ftruncate64(int fd, off64_t length) {
    return fails_at(TRUNCATE, fd) ? -1 : REAL(ftruncate64)(fd, length);
}
int mkdir(const char *path, mode_t mode) {
    return fails(MKDIR, path) ? -1 : REAL(mkdir)(path, mode);
}
DIR *opendir(const char *path) { return fails(OPEN, path) ? NULL : REAL(opendir)(path); }
struct dirent64 *readdir64(DIR *dir) {
    return fails_at(LIST, dirfd(dir)) ? NULL : REAL(readdir64)(dir);
}
