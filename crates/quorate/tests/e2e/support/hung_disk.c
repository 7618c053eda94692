/* Preloaded into a node: its writes and syncs hang while the file $HUNG_DISK exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static long after_hang(long call, int fd, const void *bytes, size_t count, off64_t offset) {
    while (access(getenv("HUNG_DISK"), F_OK) == 0) {
        usleep(20 * 1000);
    }
    return syscall(call, fd, bytes, count, offset);
}

int fdatasync(int fd) {
    return after_hang(SYS_fdatasync, fd, NULL, 0, 0);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    return after_hang(SYS_pwrite64, fd, bytes, count, offset);
}
