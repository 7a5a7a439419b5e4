#include "tables.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

#include "log.h"

struct table {
    LIST_ENTRY(table) link;
    size_t references;
    watchfire_lazy *handle;
    watchfire_link *agent;
    watchfire_host_index *index;
    size_t hosts;
    size_t matched;
    char path[];
};

static LIST_HEAD(table_list, table) tables = LIST_HEAD_INITIALIZER(tables);

#define LINK_IDLE_NS UINT64_C(500000000)
#define LINK_BUSY_NS UINT64_C(10000000)

static char integration_name[WATCHFIRE_NAME_BYTES];
/* The Unix times at which Envoy first and last created or removed a cluster. */
static uint64_t first_load_ms, last_load_ms;
/* Whether Envoy has started a check. It starts none if it only validates or rejects its bootstrap. */
static bool is_serving;
static uint64_t links_due_ns;
static _Atomic bool has_logger;

#define NO_LOGGER_NOTICE                                                                     \
    "it sends no failure reports, so an origin that answers with errors is not avoided early; " \
    "add the module's logger to the router's upstream_log"

static void log_attempt(void *path, const char *error) {
    if (error) {
        log_line(ENVOY_WARNING, NULL, "every host is healthy until the table can be opened: %s",
                 error);
    } else {
        log_line(ENVOY_INFO, NULL, "opened the table %s", (const char *)path);
    }
}

struct table *table_acquire(const char *path) {
    struct table *table = LIST_FIRST(&tables);
    while (table && strcmp(table->path, path) != 0) {
        table = LIST_NEXT(table, link);
    }
    if (!table) {
        size_t path_bytes = strlen(path) + 1;
        table = calloc(1, sizeof *table + path_bytes);
        if (!table) {
            return NULL;
        }
        memcpy(table->path, path, path_bytes);
        table->handle = watchfire_lazy_new(path, log_attempt, table->path);
        snprintf(integration_name, sizeof integration_name, "Envoy (process %d)", (int)getpid());
        table->agent = watchfire_link_new(table->handle, "envoy", integration_name, "");
        table->index = watchfire_host_index_new();
        LIST_INSERT_HEAD(&tables, table, link);
    }
    table->references++;
    return table;
}

void table_release(struct table *table) {
    if (--table->references == 0) {
        LIST_REMOVE(table, link);
        watchfire_link_free(table->agent);
        watchfire_lazy_free(table->handle);
        watchfire_host_index_free(table->index);
        free(table);
    }
}

const watchfire_table *table_open(struct table *table, uint64_t now_ns) {
    return watchfire_lazy_table(table->handle, now_ns);
}

uint64_t tables_version(uint64_t now_ns) {
    uint64_t sum = 0;
    for (struct table *table = LIST_FIRST(&tables); table; table = LIST_NEXT(table, link)) {
        sum += watchfire_version(table_open(table, now_ns), now_ns);
    }
    return sum;
}

void table_count_hosts(struct table *table, size_t hosts, size_t matched) {
    table->hosts += hosts;
    table->matched += matched < hosts ? matched : hosts;
}

void tables_record_load(void) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    last_load_ms = (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
    first_load_ms = first_load_ms ? first_load_ms : last_load_ms;
    /* One report covers all clusters of an update. */
    links_due_ns = watchfire_now_ns() + LINK_BUSY_NS;
}

void tables_expedite_links(void) {
    uint64_t due_ns = watchfire_now_ns() + LINK_BUSY_NS;
    links_due_ns = due_ns < links_due_ns ? due_ns : links_due_ns;
}

void tables_record_check(void) {
    is_serving = true;
}

uint64_t tables_links_due_ns(void) {
    return is_serving ? links_due_ns : UINT64_MAX;
}

void tables_record_logger(void) {
    has_logger = true;
}

void tables_poll_links(uint64_t now_ns) {
    bool is_busy = false;
    for (struct table *table = LIST_FIRST(&tables); table; table = LIST_NEXT(table, link)) {
        watchfire_link_report_load(table->agent, first_load_ms, last_load_ms, now_ns);
        watchfire_link_describe(table->agent, "", false, has_logger ? "" : NO_LOGGER_NOTICE);
        is_busy |= watchfire_link_poll(table->agent, now_ns);
    }
    links_due_ns = now_ns + (is_busy ? LINK_BUSY_NS : LINK_IDLE_NS);
}

void table_note_return(struct table *table, const char *cluster, const watchfire_evaluation *result,
                       uint64_t now_ns) {
    watchfire_lazy_note_return(table->handle, cluster, strlen(cluster), result->returned,
                               result->return_reason, now_ns);
}

void tables_send_heartbeats(uint64_t now_ns) {
    for (struct table *table = LIST_FIRST(&tables); table; table = LIST_NEXT(table, link)) {
        watchfire_lazy_heartbeat(table->handle, integration_name, table->hosts, table->matched, now_ns);
        table->hosts = table->matched = 0;
    }
}

void table_announce(struct table *table, const char *cluster, const watchfire_server *hosts,
                    size_t count) {
    watchfire_link_announce(table->agent, (watchfire_name){cluster, strlen(cluster)}, hosts, count);
}

json_t *table_find_by_host_name(struct table *table, const watchfire_server *host, bool is_only_host,
                                uint64_t now_ns) {
    char name[WATCHFIRE_NAME_BYTES];
    size_t length = watchfire_host_index_find(table->index, table_open(table, now_ns), host,
                                              is_only_host, now_ns, name);
    return length ? json_stringn_nocheck(name, length) : NULL;
}
