/* Types and functions that the files of the VMOD share. */
#ifndef VMOD_WATCHFIRE_H
#define VMOD_WATCHFIRE_H

#include <netinet/in.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include <cache/cache.h>
#include <cache/cache_director.h>
#include <vsb.h>

#include <watchfire.h>

#define NS_PER_MS UINT64_C(1000000)
#define NS_PER_S UINT64_C(1000000000)
#define TABLE_ERROR_BYTES 512
#define ADDRESS_BYTES (INET6_ADDRSTRLEN + sizeof "[]:65535")

/* A table that the pools of one VCL share. */
struct wf_table {
    struct wf_table *next;
    char *path;
    watchfire_lazy *handle;
    /* Protects `error`. */
    pthread_mutex_t lock;
    char error[TABLE_ERROR_BYTES];
};

/* A wrapped backend. */
struct wf_member {
    struct vmod_watchfire_pool *pool;
    VCL_BACKEND backend;
    VCL_BACKEND wrapper;
    /* Empty for a Unix domain socket. */
    char address[ADDRESS_BYTES];
    /* The origin name from the VCL, or NULL. */
    char *explicit_origin;
    bool has_probe;

    /* Requests access these four fields without a lock. */
    _Atomic uint64_t reported_ns[2]; /* The last report of a response and of a failed connection. */
    _Atomic uint64_t failed_ns; /* When the last observed fetch failed, or 0 if it succeeded. */
    atomic_bool used;
    _Atomic VCL_TIME changed;

    /* The pool's lock protects the fields below. */
    bool available; /* Neither its own probe nor an operator marks it sick. */
    bool selected;  /* The value that `used` has or is about to get. */
    bool is_failing; /* An observed fetch has failed recently. */
    bool is_left_to_probe; /* The verdict is stale or may describe another address. */
    bool has_other_address; /* The origin of its name probes another address. */
    bool logged_unmatched;
    watchfire_answer answer;
    size_t origin_bytes; /* 0 if it matches no origin. */
    char origin[WATCHFIRE_NAME_BYTES];
};

struct vmod_watchfire_pool {
    struct vmod_watchfire_pool *next;
    char *name;
    /* "VCL.POOL", for the log. */
    char *full_name;
    struct wf_table *table;
    watchfire_rule rule;
    /* NULL unless the pool sends failure reports. */
    watchfire_reporter *reporter;
    /* The time of the last poll, or 0 to force an evaluation. */
    _Atomic uint64_t polled_ns;
    /* Whether the table is stale and the policy is WATCHFIRE_LAST_RESORT. */
    atomic_bool observes_fetches;

    /* Members are only added in vcl_init, before any request can read them. */
    struct wf_member **members;
    size_t count;
    size_t capacity;

    /* Protects the fields below. */
    pthread_mutex_t lock;
    watchfire_server *servers;
    uint8_t *usages;
    watchfire_tracker *tracker;
    uint64_t evaluated_ns;
    int report_error; /* The last error that was logged. */
    bool has_table; /* Whether the table was open at the last evaluation. */
    bool handing_over;
    bool panic;
};

#pragma GCC visibility push(hidden)

/* fetch.c */

/* Sets the member's `failed_ns` and reports a failure when the fetch of ctx ends, if its pool
 * needs that. */
void wf_observe_fetch(VRT_CTX, struct wf_member *member);
/* Records the failure of the previous try if the VCL retries the fetch of ctx, so that the
 * director can select another member. */
void wf_observe_retry(VRT_CTX);

/* heartbeat.c */

/* Starts the thread that reports the state of a VCL's pools to the agent of each of its tables.
 * Returns NULL if that fails. */
struct wf_heartbeat *wf_heartbeat_start(VRT_CTX, const struct vmod_watchfire_pool *pools,
                                        const struct wf_table *tables);
/* Stops and frees *pointer, unless it is NULL, and sets it to NULL. */
void wf_heartbeat_stop(struct wf_heartbeat **pointer);

/* log.c */

/* Writes one line to the shared memory log and to the manager's log. */
void wf_log(const char *format, ...) __attribute__((format(printf, 1, 2)));
/* Appends text as a JSON string. Invalid UTF-8 becomes U+FFFD. */
void wf_quote_bytes(struct vsb *out, const char *text, size_t bytes);
/* Appends text as a JSON string, or null if text is NULL or empty. */
void wf_quote(struct vsb *out, const char *text);

/* table.c */

/* Returns the entry for path in the list, and adds it if it is missing. */
struct wf_table *wf_table_find_or_add(struct wf_table **list, const char *path);
/* Unmaps the table. No request may be using the VCL. */
void wf_table_close(struct wf_table *table);
void wf_table_free(struct wf_table *table);

/* pool.c */

void wf_pool_add(struct vmod_watchfire_pool *pool, struct wf_member *member);
/* Returns the names by which member is matched to an origin. */
watchfire_server wf_describe_member(const struct wf_member *member);
/* Brings the members' `used` fields up to date. Most calls take no lock. */
void wf_pool_update(VRT_CTX, struct vmod_watchfire_pool *pool);

/* status.c */

/* Appends the state of pool as a JSON object. */
void wf_status_pool(VRT_CTX, struct vmod_watchfire_pool *pool, struct vsb *out);
/* Appends a wrapper's part of the output of backend.list. */
void wf_status_list(VRT_CTX, VCL_BACKEND wrapper, struct vsb *out, int details, int json);

#pragma GCC visibility pop

#endif
