/* Types and functions that the files of the VMOD share. */
#ifndef VMOD_WATCHFIRE_H
#define VMOD_WATCHFIRE_H

#include <netinet/in.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#if __has_include(<cache/cache_vinyld.h>)
#include <cache/cache_vinyld.h>
#else
#include <cache/cache_varnishd.h>
#endif

#include <cache/cache_backend.h>
#include <cache/cache_director.h>
#include <vcl.h>

#include <watchfire.h>

/* A hook writes to private structures, so it is limited to the tested versions: Varnish 7.1 and
 * 7.7, and Vinyl Cache 9.0. */
#ifndef WF_CAN_HOOK
#define WF_CAN_HOOK (VRT_MAJOR_VERSION == 15 || VRT_MAJOR_VERSION == 21 || VRT_MAJOR_VERSION == 23)
#endif
#define UNTESTED_NOTICE \
    "attach() has no effect, and Varnish's probes keep running, because this version of " \
    "Varnish is untested; use 7.1, 7.7 or Vinyl Cache 9.0, or use wrap()"

#define NS_PER_MS UINT64_C(1000000)
#define NS_PER_S UINT64_C(1000000000)
/* The maximum number of unmatched backends that a log line names. */
#define LOGGED_NAMES_MAX 10
#define TABLE_ERROR_BYTES 512
#define ADDRESS_BYTES (INET6_ADDRSTRLEN + sizeof "[]:65535")

/* A table that the backends of one VCL share. */
struct wf_table {
    struct wf_table *next;
    char *path;
    watchfire_lazy *handle;
    /* Protects `error`. */
    pthread_mutex_t lock;
    char error[TABLE_ERROR_BYTES];

    /* The monitor owns the fields below. */
    watchfire_link *link;
    watchfire_controller *controller;
    size_t servers;
    size_t matched;
};

/* The destination of failure reports. */
struct wf_reports {
    /* NULL if no reports are sent. */
    watchfire_reporter *reporter;
    atomic_int logged_error;
};

/* The state of one VCL. The lists do not change after the VCL has first become warm. */
struct wf_vcl {
    struct vmod_watchfire_pool *pools;
    struct wf_table *tables;
    VTAILQ_HEAD(, wf_backend) backends;
    /* The same backends, as a tree of <search.h>. */
    void *backend_index;
    /* The main file, and the Unix time at which Varnish read it. */
    const char *file;
    uint64_t read_ms;

    /* The arguments of attach(). The table is NULL without that call. */
    struct wf_table *attached_table;
    struct wf_reports reports;
    char *except;
    bool is_dry_run;
    /* The first declared backend, from attach() until the hooks are installed. */
    struct vcldir *first_director;

    /* NULL unless the VCL is warm. */
    struct wf_monitor *monitor;
    /* Protects the state of the probes, and the list below. */
    pthread_mutex_t lock;
    /* The backends whose resumed probe does not decide yet. */
    VTAILQ_HEAD(, wf_backend) resuming;
};

/* The value of `health` while Varnish decides. */
#define WF_OWN_HEALTH (-1)

/* A backend that is wrapped or attached, with one table and one origin. */
struct wf_backend {
    /* The hook's methods come first, so that they lead from a director to this structure. */
    struct vdi_methods methods;
    /* Varnish's methods, or NULL unless the backend is attached. */
    const struct vdi_methods *own_methods;
    VTAILQ_ENTRY(wf_backend) list;
    struct wf_vcl *vcl;
    struct wf_table *table;
    VCL_BACKEND director;
    struct backend *details;
    /* Empty for a Unix domain socket. */
    char address[ADDRESS_BYTES];
    /* The origin name from the VCL, or NULL. */
    char *explicit_origin;
    size_t wrappers;
    /* A hash of the pools and directors that contain the backend, or 0. */
    uint64_t group;
    /* Whether one of those directors spreads requests over its healthy members. */
    bool is_balanced;

    /* Requests access these four fields without a lock. */
    watchfire_outcomes outcomes;
    atomic_int control;
    atomic_int health; /* 0, 1 or WF_OWN_HEALTH */
    _Atomic VCL_TIME changed;

    /* The VCL's lock protects the fields below. */
    bool is_warm;
    bool is_probing;
    bool has_result;
    uint64_t initial_results; /* The counter `happy` before the first result. */
    bool is_resuming;
    VTAILQ_ENTRY(wf_backend) resuming;
};

/* A backend within a pool. */
struct wf_member {
    struct vmod_watchfire_pool *pool;
    VCL_BACKEND backend;
    VCL_BACKEND wrapper;
    struct wf_backend *target;

    /* Requests access these three fields without a lock. */
    _Atomic uint64_t failed_ns; /* When the last observed fetch failed, or 0 if it succeeded. */
    atomic_bool used;
    _Atomic VCL_TIME changed;

    /* The pool's lock protects the fields below. */
    bool available; /* Neither its own probe nor an operator marks it sick. */
    bool selected;  /* The value that `used` has or is about to get. */
    bool is_failing; /* An observed fetch has failed recently. */
    bool is_left_to_probe; /* The verdict is stale or may describe another address. */
    bool has_other_address; /* The origin of its name probes another address. */
    bool is_rejected; /* The verdict comes from another probe, or its own probe objects. */
    bool logged_unmatched;
    watchfire_answer answer;
    size_t origin_bytes; /* 0 if it matches no origin. */
    char origin[WATCHFIRE_NAME_BYTES];
};

struct vmod_watchfire_pool {
    struct vmod_watchfire_pool *next;
    struct wf_vcl *vcl;
    char *name;
    /* "VCL.POOL", for the log. */
    char *full_name;
    struct wf_table *table;
    watchfire_rule rule;
    struct wf_reports reports;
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
    watchfire_member *ranked;
    watchfire_tracker *tracker;
    watchfire_removals removals;
    uint64_t evaluated_ns;
    bool has_table; /* Whether the table was open at the last evaluation. */
    bool watches_tries;
    bool handing_over;
    bool panic;
};

static inline bool wf_has_verdict(int control) {
    return control == WATCHFIRE_CONTROL_UP || control == WATCHFIRE_CONTROL_DOWN ||
           control == WATCHFIRE_CONTROL_AVOIDED;
}

static inline bool wf_is_matched(int control) {
    return control != WATCHFIRE_CONTROL_UNMATCHED && control != WATCHFIRE_CONTROL_OTHER_PROBE;
}

#pragma GCC visibility push(hidden)

/* backend.c */

/* Returns the entry with these properties, and adds it if it is missing. origin may be NULL. */
struct wf_backend *wf_backend_find_or_add(struct wf_vcl *vcl, VCL_BACKEND director,
                                          struct wf_table *table, const char *origin);
/* Returns any entry of director, or NULL. */
struct wf_backend *wf_backend_find(const struct wf_vcl *vcl, VCL_BACKEND director);
void wf_backend_select_address(struct wf_backend *backend, bool prefers_ipv6);
/* Returns the names by which backend is matched to an origin. */
watchfire_server wf_backend_describe(const struct wf_backend *backend);
/* Records that the pool or director `container` can select backend. */
void wf_backend_join(struct wf_backend *backend, const void *container);
/* Removes the hooks, and frees all entries. */
void wf_backends_free(struct wf_vcl *vcl);

/* directors.c */

/* Returns the first backend that the VCL of ctx declares, or NULL. */
struct vcldir *wf_directors_first(VRT_CTX);
/* Attaches the declared backends if that is pending, and groups them by their directors. */
void wf_directors_attach(VRT_CTX, struct wf_vcl *vcl);

/* fetch.c */

/* Counts a failed try of backend, and sends a report if one is due. */
void wf_report(struct wf_reports *reports, struct wf_backend *backend, bool is_connect_failure);
bool wf_is_reported_status(int status);
/* Sets the member's `failed_ns` and reports a failure when the fetch of ctx ends, if its pool
 * needs that. */
void wf_observe_fetch(VRT_CTX, struct wf_member *member);
/* Records the failure of the previous try if the VCL retries the fetch of ctx, so that the
 * director can select another member. */
void wf_observe_retry(VRT_CTX);

/* hook.c */

/* The director whose members this thread is listing, or NULL. */
extern _Thread_local VCL_BACKEND wf_listed_director;
void wf_hook_install(struct wf_backend *backend);
/* Returns the health of backend, regardless of backend.set_health. */
bool wf_hook_is_healthy(const struct wf_backend *backend);
/* Applies the control of backend, if it is attached and warm. The caller holds the VCL's lock. */
void wf_hook_apply(struct wf_backend *backend);
/* Lets each resumed probe decide once it has a result. The caller holds the VCL's lock. */
void wf_hook_poll(struct wf_vcl *vcl);

/* monitor.c */

/* Determines the controls of the backends, and starts the thread that updates them. Returns false
 * if the thread cannot be started. */
bool wf_monitor_start(VRT_CTX, struct wf_vcl *vcl);
/* Stops the thread, if it runs. */
void wf_monitor_stop(struct wf_vcl *vcl);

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
/* Brings the members' `used` fields up to date. Most calls take no lock. */
void wf_pool_update(VRT_CTX, struct vmod_watchfire_pool *pool);

/* probe.c */

/* Appends the text that identifies the probe of backend, if it has one. */
void wf_probe_describe(const struct wf_backend *backend, struct vsb *out);
/* Resumes or pauses the probe of an attached backend. This and the next function need the VCL's lock. */
void wf_probe_switch(struct wf_backend *backend, bool runs);
/* Returns WATCHFIRE_PROBE_PASSED, WATCHFIRE_PROBE_FAILED, or 0 without a fresh result. */
int wf_probe_result(struct wf_backend *backend);

/* status.c */

/* Appends the state of an attached backend as a JSON object. */
void wf_status_attached(VRT_CTX, const struct wf_backend *backend, struct vsb *out);
/* Appends an attached backend's part of the output of backend.list. */
void wf_status_list_attached(VRT_CTX, const struct wf_backend *backend, struct vsb *out, int details,
                             int json);
/* Appends the state of pool as a JSON object. */
void wf_status_pool(VRT_CTX, struct vmod_watchfire_pool *pool, struct vsb *out);
/* Appends a wrapper's part of the output of backend.list. */
void wf_status_list(VRT_CTX, VCL_BACKEND wrapper, struct vsb *out, int details, int json);

#pragma GCC visibility pop

#endif
