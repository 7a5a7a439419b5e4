#include "idle.h"

#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Some architectures have only epoll_pwait. */
#ifndef SYS_epoll_wait
#define SYS_epoll_wait SYS_epoll_pwait
#endif

long current_thread_id(void) {
    return syscall(SYS_gettid);
}

bool is_thread_idle(long thread_id) {
    char path[64];
    snprintf(path, sizeof path, "/proc/self/task/%ld/syscall", thread_id);
    FILE *file = fopen(path, "re");
    if (!file) {
        return false;
    }
    /* The file starts with the number of the system call that blocks the thread, or with "running". */
    long call;
    bool is_blocked = fscanf(file, "%ld", &call) == 1;
    fclose(file);
    return is_blocked && (call == SYS_epoll_wait || call == SYS_epoll_pwait);
}
