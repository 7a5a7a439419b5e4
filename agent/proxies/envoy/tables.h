/* Open tables. Clusters with the same path share one handle and one log message about it. */
#ifndef WATCHFIRE_ENVOY_TABLES_H
#define WATCHFIRE_ENVOY_TABLES_H

#include <jansson.h>
#include <stdbool.h>
#include <watchfire.h>

struct table;

/* Returns a reference to the table at `path`, or NULL if memory is exhausted. */
struct table *table_acquire(const char *path);

void table_release(struct table *table);

/* Returns the handle, or NULL while the table cannot be opened. */
const watchfire_table *table_open(struct table *table, uint64_t now_ns);

/* Returns a value that changes whenever a lookup in any table may have changed. */
uint64_t tables_version(uint64_t now_ns);

/* Adds the hosts of a pool to the next heartbeat for the agent of `table`. */
void table_count_hosts(struct table *table, size_t hosts, size_t matched);

/* Adds the hosts that `result` has taken back into `cluster`, if any, to the next heartbeats. */
void table_note_return(struct table *table, const char *cluster, const watchfire_evaluation *result,
                       uint64_t now_ns);

/* Records that Envoy has created or removed a cluster, so that the agent applies its files. */
void tables_record_load(void);
void tables_record_check(void);

/* Exchanges messages with each table's agent. Call it once tables_links_due_ns has passed. */
void tables_poll_links(uint64_t now_ns);
uint64_t tables_links_due_ns(void);
void tables_expedite_links(void);

/* Sends a heartbeat with the counted hosts to the agent of each table, and resets the counts. */
void tables_send_heartbeats(uint64_t now_ns);

/* See watchfire_link_announce. */
void table_announce(struct table *table, const char *cluster, const watchfire_server *hosts,
                    size_t count);

/* Returns a new reference to the name that watchfire_host_index_find finds, or NULL. The table must
 * be open. */
json_t *table_find_by_host_name(struct table *table, const watchfire_server *host, bool is_only_host,
                                uint64_t now_ns);

/* Records that Envoy has the module's logger. Any thread may call this function. */
void tables_record_logger(void);

#endif
