/* Runs a program that ends with its parent, and adds a delay to each of its syncs.
 *
 *   launch MICROSECONDS PROGRAM [ARGUMENT…]
 *
 * The kernel holds each sync until a child of the program releases it (seccomp_unotify(2), Linux 5.5).
 * A preloaded library would miss etcd, since Go calls the kernel directly. strace 6.1 stops at every
 * call of a thread that has not synced yet, even with --seccomp-bpf.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The number of syncs that can be delayed at the same time. */
#define THREADS 16

static int listener, delay;

static void check(int failed, const char *what) {
    if (failed) perror(what), exit(1);
}

static void *release_syncs(void *unused) {
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            /* A signal can withdraw a call. */
            check(errno != ENOENT && errno != EINTR, "cannot receive a sync");
            continue;
        }
        usleep(delay);
        struct seccomp_notif_resp answer = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
    }
    return unused;
}

static void delay_syncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    check(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "cannot prepare the delay of syncs");
    listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
    check(listener < 0, "cannot delay syncs with seccomp");
    pid_t child = fork();
    check(child < 0, "cannot fork");
    if (child) return;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_TIMERSLACK, 1);
    pthread_t thread;
    for (int n = 1; n < THREADS; n++) check(errno = pthread_create(&thread, NULL, release_syncs, NULL), "cannot start a thread");
    release_syncs(NULL);
}

int main(int count, char **words) {
    if (count < 3) return fputs("usage: launch MICROSECONDS PROGRAM [ARGUMENT...]\n", stderr), 2;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    delay = atoi(words[1]);
    if (delay) delay_syncs();
    execvp(words[2], words + 2);
    perror(words[2]);
    return 1;
}
