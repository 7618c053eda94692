/* Fails reads with EIO. The file $BAD_SECTORS holds "INODE FROM TO" while bytes are unreadable,
   and gets a space for each failed read. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fails(int fd, size_t size, off64_t at) {
    struct stat file;
    char text[100] = "";
    long inode, from, to;
    if (fstat(fd, &file) || !S_ISREG(file.st_mode)) return 0;
    int list = open(getenv("BAD_SECTORS"), O_RDWR | O_APPEND);
    if (list < 0) return 0;
    syscall(SYS_read, list, text, sizeof text - 1);
    if (at < 0) at = lseek(fd, 0, SEEK_CUR);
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
