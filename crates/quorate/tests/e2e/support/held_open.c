/* Preloaded into a node: the first open of a path that contains $HELD_PATH creates the directory
   $HELD_SIGN, and waits until that is removed. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int open64(const char *path, int flags, ...) {
    static atomic_flag was_held = ATOMIC_FLAG_INIT;
    if (strstr(path, getenv("HELD_PATH")) && !atomic_flag_test_and_set(&was_held)) {
        mkdir(getenv("HELD_SIGN"), 0700);
        while (access(getenv("HELD_SIGN"), F_OK) == 0) usleep(5 * 1000);
    }
    va_list rest;
    va_start(rest, flags);
    int fd = syscall(SYS_openat, AT_FDCWD, path, flags, va_arg(rest, int));
    va_end(rest);
    return fd;
}
