// While the file $SLOW_MAP exists, replacing a copy of cluster.map takes half a second.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int rename(const char *from, const char *to) {
    if (strstr(to, "cluster.map") && access(getenv("SLOW_MAP"), F_OK) == 0) usleep(500000);
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}
