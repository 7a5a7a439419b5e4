#include "tables.h"

#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

#include "log.h"

struct table {
    LIST_ENTRY(table) link;
    size_t references;
    watchfire_lazy *handle;
    char path[];
};

static LIST_HEAD(table_list, table) tables = LIST_HEAD_INITIALIZER(tables);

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
        LIST_INSERT_HEAD(&tables, table, link);
    }
    table->references++;
    return table;
}

void table_release(struct table *table) {
    if (--table->references == 0) {
        LIST_REMOVE(table, link);
        watchfire_lazy_free(table->handle);
        free(table);
    }
}

const watchfire_table *table_open(struct table *table, uint64_t now_ns) {
    return watchfire_lazy_table(table->handle, now_ns);
}
