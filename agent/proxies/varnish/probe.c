/* Reads, pauses and resumes Varnish's own probe of a backend. */
#include "vmod_watchfire.h"

#define PROBE_MAGIC 0x6b7cb656
/* A value of the counter `happy` that the first result of a probe cannot produce. */
#define NO_RESULT (UINT64_C(1) << 63)

/* The start of a probe's state, which no installed header declares. */
struct probe_head {
    unsigned magic;
    VRT_BACKEND_PROBE_FIELDS()
    const struct backend *backend;
    const struct conn_pool *connections;
    const char *request;
};

/* Returns NULL if this version of Varnish has another layout. */
static struct probe_head *find_head(const struct wf_backend *backend) {
    const struct backend *details = backend->details;
    struct probe_head *head = (void *)details->probe;
    bool is_known = head->magic == PROBE_MAGIC && head->backend == details &&
                    head->connections == details->conn_pool;
    return is_known ? head : NULL;
}

/* Returns the backend's first counter, which has one bit for each of the last 64 results. */
static _Atomic uint64_t *happy_counter(const struct wf_backend *backend) {
    return (void *)backend->details->vsc;
}

/* Pauses or resumes the probe. Varnish then fills its window with `.initial` passes, which would revive a
 * sick backend early. If the hook has set a health, the window becomes empty or full instead. */
static void control_probe(struct wf_backend *backend, bool runs) {
    struct probe_head *head = find_head(backend);
    struct probe_head unknown = {0};
    head = head ? head : &unknown;
    unsigned initial = head->initial;
    int health = atomic_load(&backend->health);
    if (health != WF_OWN_HEALTH) {
        /* The counter must still change with the first pass. */
        head->initial = health ? (head->window < 64 ? head->window : 63) : 0;
    }
    backend->initial_results = head->initial < 64 ? (UINT64_C(1) << head->initial) - 1 : UINT64_MAX;
    VBP_Control(backend->details, runs);
    head->initial = initial;
}

void wf_probe_describe(const struct wf_backend *backend, struct vsb *out) {
    if (!backend->details->probe) {
        return;
    }
    const struct probe_head *head = find_head(backend);
    if (!head) {
        VSB_cat(out, "unknown");
        return;
    }
    VSB_printf(out, "%.0f %.0f %u %u %u\n%s%u", head->interval * 1e3, head->timeout * 1e3,
               head->exp_status, head->window, head->threshold, head->request,
               backend->details->proxy_header);
}

void wf_probe_switch(struct wf_backend *backend, bool runs) {
    if (!backend->details->probe) {
        return;
    }
    /* Varnish aborts if the probe is already in the requested state. */
    if (backend->is_probing != runs) {
        backend->is_probing = runs;
        backend->has_result = false;
        control_probe(backend, runs);
        /* With an empty window, a failure would not change the counter. */
        uint64_t none = 0;
        atomic_compare_exchange_strong(happy_counter(backend), &none, NO_RESULT);
    }
    if (!runs) {
        atomic_store(happy_counter(backend), atomic_load(&backend->health) == 1 ? UINT64_MAX : 0);
    }
}

int wf_probe_result(struct wf_backend *backend) {
    if (!backend->details->probe || (backend->own_methods && !backend->is_probing)) {
        return 0;
    }
    /* A failed probe that began before the switch also leaves the initial value. */
    uint64_t results = atomic_load(happy_counter(backend));
    bool is_initial = results == backend->initial_results && results != 0 && results != UINT64_MAX;
    backend->has_result |= results != NO_RESULT && !is_initial;
    if (!backend->has_result) {
        return 0;
    }
    return results & 1 ? WATCHFIRE_PROBE_PASSED : WATCHFIRE_PROBE_FAILED;
}
