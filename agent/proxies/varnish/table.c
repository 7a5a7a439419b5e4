/* The tables of a VCL, and the last error of each. */
#include "vmod_watchfire.h"

#include <stdio.h>

static void log_attempt(void *context, const char *error) {
    struct wf_table *table = context;
    AZ(pthread_mutex_lock(&table->lock));
    if (error) {
        wf_log("using every backend until the table can be opened: %s", error);
    } else if (table->error[0]) {
        wf_log("opened the table %s", table->path);
    }
    snprintf(table->error, sizeof table->error, "%s", error ? error : "");
    AZ(pthread_mutex_unlock(&table->lock));
}

struct wf_table *wf_table_find_or_add(struct wf_table **list, const char *path) {
    for (; *list; list = &(*list)->next) {
        if (strcmp((*list)->path, path) == 0) {
            return *list;
        }
    }
    struct wf_table *table = calloc(1, sizeof *table);
    AN(table);
    table->path = strdup(path);
    AN(table->path);
    AZ(pthread_mutex_init(&table->lock, NULL));
    table->handle = watchfire_lazy_new(path, log_attempt, table);
    *list = table;
    return table;
}

void wf_table_close(struct wf_table *table) {
    watchfire_lazy_free(table->handle);
    table->handle = watchfire_lazy_new(table->path, log_attempt, table);
}

void wf_table_free(struct wf_table *table) {
    watchfire_lazy_free(table->handle);
    AZ(pthread_mutex_destroy(&table->lock));
    free(table->path);
    free(table);
}
