/* Sends reports to a socket that stands in for the agent, in the directory argv[1]. */
#include "watchfire.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#define THREADS 4
/* The send buffer limits the queue to far fewer datagrams. */
#define FLOOD 1000000

#define EXPECT(condition) expect(condition, #condition, __LINE__)

static struct sockaddr_un address = {.sun_family = AF_UNIX};
static watchfire_reporter *reporter;

static void expect(int holds, const char *condition, int line) {
    if (!holds) {
        fprintf(stderr, "line %d: expected %s\n", line, condition);
        exit(1);
    }
}

static int start_agent(void) {
    int agent = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK, 0);
    unlink(address.sun_path);
    EXPECT(bind(agent, (const struct sockaddr *) &address, sizeof(address)) == 0);
    return agent;
}

static int report(const char *name) {
    return watchfire_report(reporter, name, strlen(name));
}

/* Returns whether the next datagram is exactly `name`. */
static int receives(int agent, const char *name) {
    char datagram[2 * WATCHFIRE_NAME_BYTES];
    ssize_t length = recv(agent, datagram, sizeof(datagram), 0);
    return length == (ssize_t) strlen(name) && memcmp(datagram, name, strlen(name)) == 0;
}

static void *report_from_thread(void *unused) {
    EXPECT(report("thread") == 0);
    return unused;
}

static void test_invalid_input(int agent) {
    char name[WATCHFIRE_NAME_BYTES + 2] = {0};
    watchfire_reporter *other = reporter;

    memset(name, 'x', WATCHFIRE_NAME_BYTES + 1);
    EXPECT(watchfire_reporter_open(name, &other) == -EINVAL && other == NULL);
    EXPECT(watchfire_reporter_open("", &other) == -EINVAL);
    EXPECT(watchfire_report(other, "shop", 4) == -EBADF);
    watchfire_reporter_close(other);

    EXPECT(watchfire_report(reporter, NULL, 0) == -EINVAL);
    EXPECT(report("shop\n") == -EINVAL);
    EXPECT(report(name) == -ENAMETOOLONG);
    EXPECT(report(name + 1) == 0 && receives(agent, name + 1));
}

static void test_fork_and_threads(int agent) {
    pthread_t threads[THREADS];
    int status = -1;

    if (fork() == 0) {
        int result = report("child");
        watchfire_reporter_close(reporter);
        _exit(result != 0);
    }
    EXPECT(wait(&status) > 0 && status == 0 && receives(agent, "child"));

    for (int i = 0; i < THREADS; i++) {
        EXPECT(pthread_create(&threads[i], NULL, report_from_thread, NULL) == 0);
    }
    for (int i = 0; i < THREADS; i++) {
        EXPECT(pthread_join(threads[i], NULL) == 0 && receives(agent, "thread"));
    }
}

static void test_full_queue(int agent) {
    int sent = 0;

    while (sent < FLOOD && report("flood") == 0) {
        sent++;
    }
    EXPECT(sent > 0 && report("dropped") == -EAGAIN);
    for (int i = 0; i < sent; i++) {
        EXPECT(receives(agent, "flood"));
    }
    EXPECT(report("later") == 0 && receives(agent, "later"));
}

int main(int argc, char **argv) {
    EXPECT(argc == 2 && chdir(argv[1]) == 0);
    snprintf(address.sun_path, sizeof(address.sun_path), "%s/reports.sock", argv[1]);

    /* The reporter receives the lowest free descriptor. */
    int descriptor = dup(STDERR_FILENO);
    close(descriptor);
    EXPECT(watchfire_reporter_open("reports.sock", &reporter) == 0 && chdir("/") == 0);
    EXPECT(fcntl(descriptor, F_GETFD) == FD_CLOEXEC);
    EXPECT(report("early") == -ENOENT);

    int agent = start_agent();
    EXPECT(report("shop") == 0 && receives(agent, "shop"));
    close(agent);
    EXPECT(report("crashed") == -ECONNREFUSED);
    agent = start_agent();
    EXPECT(report("restarted") == 0 && receives(agent, "restarted"));

    test_invalid_input(agent);
    test_fork_and_threads(agent);
    test_full_queue(agent);

    watchfire_reporter_close(reporter);
    EXPECT(fcntl(descriptor, F_GETFD) == -1);
    return 0;
}
