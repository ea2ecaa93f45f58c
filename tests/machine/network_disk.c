/* Preloaded into a node by slow.rs: each sync takes 5 ms. Once the file $DISK_FAULT exists, the next sync of the
 * journal loses all that it should have stored. It then fails if that file is empty, and cuts the power if not. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define FILES 4096

/* The position of each open journal at its last sync. */
static off_t synced[FILES];

static int is_journal(int file) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return file < FILES && readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".jnl");
}

int fdatasync(int file) {
    const char *flag = getenv("DISK_FAULT");
    struct stat fault;
    usleep(5000);
    if (flag && is_journal(file)) {
        off_t end = lseek(file, 0, SEEK_CUR), start = synced[file];
        if (0 < start && start < end && stat(flag, &fault) == 0) {
            if (fallocate(file, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, start, end - start)) abort();
            if (fault.st_size > 0) kill(getpid(), SIGKILL);
            errno = EIO;
            return -1;
        }
        synced[file] = end;
    }
    return syscall(SYS_fdatasync, file);
}
