/* Fails reads with EIO. The file $BAD_SECTORS holds "INODE FROM TO" while bytes are unreadable,
   and gets a space for each failed read. If FROM is negative, the file cannot be opened either. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The offset that stands for a file's inode. */
#define INODE (-2)

static int fails(int fd, size_t size, off64_t at) {
    struct stat file;
    char text[100] = "";
    long inode, from, to;
    if (fstat(fd, &file) || !S_ISREG(file.st_mode)) return 0;
    int list = open(getenv("BAD_SECTORS"), O_RDWR | O_APPEND);
    if (list < 0) return 0;
    syscall(SYS_read, list, text, sizeof text - 1);
    if (at == -1) at = lseek(fd, 0, SEEK_CUR);
    int is_bad = sscanf(text, "%ld %ld %ld", &inode, &from, &to) == 3 && (long)file.st_ino == inode
        && at < to && at + (long)size > from;
    if (is_bad) syscall(SYS_write, list, " ", 1);
    close(list);
    errno = EIO;
    return is_bad;
}

ssize_t pread64(int fd, void *into, size_t size, off64_t at) {
    return fails(fd, size, at) ? -1 : syscall(SYS_pread64, fd, into, size, at);
}

ssize_t read(int fd, void *into, size_t size) {
    return fails(fd, size, -1) ? -1 : syscall(SYS_read, fd, into, size);
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int fd = syscall(SYS_openat, AT_FDCWD, path, flags, va_arg(rest, int));
    va_end(rest);
    if (fd < 0 || !fails(fd, 1, INODE)) return fd;
    close(fd);
    errno = EIO;
    return -1;
}
