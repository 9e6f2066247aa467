/* A disk on which each sync takes SYNC_MS milliseconds, for LD_PRELOAD. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int file) {
    usleep(atoi(getenv("SYNC_MS")) * 1000);
    return syscall(SYS_fsync, file);
}
