/* Open tables. Clusters with the same path share one handle and one log message about it. */
#ifndef WATCHFIRE_ENVOY_TABLES_H
#define WATCHFIRE_ENVOY_TABLES_H

#include <watchfire.h>

struct table;

/* Returns a reference to the table at `path`, or NULL if memory is exhausted. */
struct table *table_acquire(const char *path);

void table_release(struct table *table);

/* Returns the handle, or NULL while the table cannot be opened. */
const watchfire_table *table_open(struct table *table, uint64_t now_ns);

#endif
