/* Preloaded into `quorate verify` by power.rs. It gives each node a file system of its own, and makes each restart one
 * after a power failure: the node goes on with a copy of its disk, which lacks all that was only in the page cache. */
#include <stdlib.h>
#include <string.h>

/* The lock outlasts a node that is killed during its start. */
static const char POWER_ON[] =
    "set -e; exec 9>\"$DISK.lock\"; flock 9\n"
    "if [ -e \"$DISK.img\" ]; then\n"
    "  cp \"$DISK.img\" \"$DISK.copy\"; umount \"$DISK\"; mv \"$DISK.copy\" \"$DISK.img\"\n"
    "else\n"
    "  mkdir -p \"$DISK\"; truncate -s 4G \"$DISK.img\"; mkfs.ext4 -q -N 4096 -J size=8 \"$DISK.img\"\n"
    "fi\n"
    "mount -o loop,commit=600,noinit_itable \"$DISK.img\" \"$DISK\"";

__attribute__((constructor)) static void power_on(int count, char **words) {
    for (int at = 1; at + 1 < count; at++) {
        if (strcmp(words[at], "--data-dir") == 0 && (setenv("DISK", words[at + 1], 1) || system(POWER_ON))) abort();
    }
}
