/* Preloaded into a node by large.sh and huge/nodes.py: each read of a table takes 1 ms while the file $SLOW_DISK exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *buffer, size_t count, off64_t offset) {
    const char *flag = getenv("SLOW_DISK");
    if (flag && access(flag, F_OK) == 0) usleep(1000);
    return syscall(SYS_pread64, file, buffer, count, offset);
}
