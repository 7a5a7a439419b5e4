/* A small HTTP proxy that selects its servers with Watchfire. It forwards requests without a body to one
 * pool, from several worker processes, and closes each connection after one response.
 *
 * build: cc -pthread proxy.c $(pkg-config --cflags --libs watchfire-table)
 * usage: proxy PORT TRIES POOL SERVER... [-- CLIENT_OPTION...]
 *
 * The environment variable TIMEOUT_MS limits each phase of a try, and RETRY_STATUS is a status after which
 * a request is repeated.
 */

#include <errno.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/time.h>
#include <unistd.h>

#include <watchfire.h>

#define WORKERS 4
#define HEAD_BYTES 8192
#define STATUS_LINE_BYTES 12 /* "HTTP/1.1 200" */

static watchfire_server_pool *pool;
static struct timeval timeout;
static long tries, retry_status;

static long read_variable(const char *name, long fallback) {
    const char *text = getenv(name);
    return text ? atol(text) : fallback;
}

static void set_timeouts(int connection) {
    setsockopt(connection, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    setsockopt(connection, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
}

/* Reads the request's header from `client` into `head`, and asks the server to close the connection.
 * Returns its length, or 0 if it is incomplete. */
static size_t read_head(int client, char head[HEAD_BYTES]) {
    static const char END[] = "\r\nConnection: close\r\n\r\n";
    size_t length = 0;

    for (;;) {
        ssize_t received = recv(client, head + length, HEAD_BYTES - sizeof END - length, 0);
        if (received <= 0) {
            return 0;
        }
        length += (size_t)received;
        head[length] = '\0';
        char *end = strstr(head, "\r\n\r\n");
        if (end != NULL) {
            memcpy(end, END, sizeof END);
            return strlen(head);
        }
    }
}

/* Returns the status of the next response on `connection` without consuming it, or the kind of failure. */
static int peek_status(int connection) {
    char line[STATUS_LINE_BYTES + 1] = {0};
    ssize_t received = recv(connection, line, STATUS_LINE_BYTES, MSG_PEEK | MSG_WAITALL);

    if (received == 0 || (received < 0 && errno != EAGAIN)) {
        return WATCHFIRE_TRY_CLOSED;
    }
    int status = received == STATUS_LINE_BYTES ? atoi(line + STATUS_LINE_BYTES - 3) : 0;
    return status >= 100 ? status : WATCHFIRE_TRY_NO_RESPONSE;
}

/* Discards a response header up to its empty line. */
static void skip_header(int connection) {
    char byte;

    for (int line_ends = 0; line_ends < 2 && recv(connection, &byte, 1, 0) == 1;) {
        line_ends = byte == '\n' ? line_ends + 1 : byte == '\r' ? line_ends : 0;
    }
}

/* Sends `head` to `server` on `connection`, and returns the final response's status or the kind of failure. */
static int send_request(int connection, const watchfire_picked *server, const char *head, size_t length) {
    int outcome;

    if (connection < 0) {
        return WATCHFIRE_TRY_CANCELLED;
    }
    set_timeouts(connection);
    if (connect(connection, (const struct sockaddr *)&server->address, server->address_length) != 0) {
        return WATCHFIRE_TRY_CONNECT_FAILED;
    }
    send(connection, head, length, MSG_NOSIGNAL);
    while ((outcome = peek_status(connection)) / 100 == 1) {
        skip_header(connection);
    }
    return outcome;
}

static void relay(int from, int to) {
    char buffer[16384];
    ssize_t length;

    while ((length = recv(from, buffer, sizeof buffer, 0)) > 0 && send(to, buffer, (size_t)length, MSG_NOSIGNAL) == length) {
    }
}

/* Forwards a request, and returns whether a server has responded. */
static int forward(int client, const char *head, size_t length) {
    watchfire_tried tried = {0};
    watchfire_picked server;
    int has_response = 0;

    for (long left = tries; left > 0 && !has_response && watchfire_pool_pick(pool, &tried, &server); left--) {
        int connection = socket(server.address.ss_family, SOCK_STREAM, 0);
        int outcome = send_request(connection, &server, head, length);

        watchfire_pool_record(pool, &tried, outcome);
        /* The client should get the last response rather than an error. */
        has_response = outcome >= 100 && !(outcome == retry_status && left > 1 && watchfire_pool_can_retry(pool, &tried, outcome));
        if (has_response) {
            relay(connection, client);
        }
        close(connection);
    }
    return has_response;
}

static void *serve(void *argument) {
    static const char BAD_GATEWAY[] = "HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    int client = (int)(intptr_t)argument;
    char head[HEAD_BYTES];

    set_timeouts(client);
    size_t length = read_head(client, head);
    if (length > 0 && !forward(client, head, length)) {
        send(client, BAD_GATEWAY, sizeof BAD_GATEWAY - 1, MSG_NOSIGNAL);
    }
    close(client);
    return NULL;
}

static int listen_on(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    int listener = socket(AF_INET, SOCK_STREAM, 0);

    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (struct sockaddr *)&address, sizeof address) != 0 || listen(listener, SOMAXCONN) != 0) {
        perror("failed to listen");
        exit(1);
    }
    return listener;
}

int main(int argc, const char **argv) {
    if (argc < 5) {
        fprintf(stderr, "usage: proxy PORT TRIES POOL SERVER... [-- CLIENT_OPTION...]\n");
        return 2;
    }
    /* The library takes lists that end with NULL, as argv does. */
    const char **options = NULL;
    for (int i = 4; i < argc && options == NULL; i++) {
        if (strcmp(argv[i], "--") == 0) {
            argv[i] = NULL;
            options = &argv[i + 1];
        }
    }
    tries = atol(argv[2]);
    retry_status = read_variable("RETRY_STATUS", 0);
    long timeout_ms = read_variable("TIMEOUT_MS", 1000);
    timeout = (struct timeval){.tv_sec = timeout_ms / 1000, .tv_usec = timeout_ms % 1000 * 1000};

    const char *check[] = {"check.path=/health", "check.interval=2s", NULL};
    watchfire_error error;
    watchfire_client *client = watchfire_client_open("c_proxy", options, &error);
    pool = client ? watchfire_pool_new(client, argv[3], &argv[4], check, &error) : NULL;
    if (pool == NULL) {
        fprintf(stderr, "%s\n", error.message);
        return 1;
    }

    /* The workers inherit the client, so they count their tries together. */
    int listener = listen_on(atoi(argv[1]));
    for (int worker = 1; worker < WORKERS; worker++) {
        if (fork() == 0) {
            prctl(PR_SET_PDEATHSIG, SIGTERM);
            break;
        }
    }
    if (watchfire_client_tick_in_background(client) != 0) {
        fprintf(stderr, "failed to start a thread\n");
        return 1;
    }
    for (;;) {
        pthread_t thread;
        int connection = accept(listener, NULL, NULL);

        if (connection >= 0 && pthread_create(&thread, NULL, serve, (void *)(intptr_t)connection) == 0) {
            pthread_detach(thread);
        } else {
            close(connection);
        }
    }
}
