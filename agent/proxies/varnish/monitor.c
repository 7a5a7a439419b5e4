/* The thread of a warm VCL, which updates the controls of the backends and reports to the agent.
 * Requests cannot do this work, because an idle Varnish must also resume its probes. */
#include <semaphore.h>
#include <stdio.h>
#include <time.h>

#include "vmod_watchfire.h"

#define POLL_NS (20 * NS_PER_MS)
#define HEARTBEAT_NS (2 * NS_PER_S)
/* The maximum time for which a load waits for the agent's checks. Probes run until they arrive. */
#define FIRST_REPLY_NS (100 * NS_PER_MS)
/* The time for which backends must stay without a verdict before they are logged. */
#define LOG_DELAY_NS (5 * NS_PER_S)

/* No VMOD event signals `vcl.use` or `vcl.label`. */
extern struct vcl *vcl_active;

struct wf_monitor {
    const struct vcl *vcl;
    char name[WATCHFIRE_NAME_BYTES];
    bool is_active;
    /* Whether the VCL was active, and no longer is. */
    bool is_replaced;
    uint64_t heartbeat_due_ns;
    uint64_t log_due_ns;
    bool has_thread;
    pthread_t thread;
    sem_t stop;
};

static size_t count_servers(const struct wf_backend *backend) {
    return backend->wrappers ? backend->wrappers : 1;
}

static int observe_backend(void *context) {
    struct wf_backend *backend = context;
    const struct vrt_endpoint *endpoint = backend->details->endpoint;
    int try_state = watchfire_try_state(&backend->outcomes, watchfire_now_ns());
    return wf_probe_result(backend) | (wf_hook_is_healthy(backend) ? WATCHFIRE_SERVER_UP : 0) |
           (backend->director->vdir->admin_health == VDI_AH_SICK ? WATCHFIRE_SERVER_DISABLED : 0) |
           (endpoint->ipv4 && endpoint->ipv6 ? WATCHFIRE_SECOND_ADDRESS : 0) |
           try_state << WATCHFIRE_SERVER_TRY_STATE_SHIFT;
}

static void note_return(void *context, size_t servers) {
    const struct wf_backend *backend = context;
    const char *pool = backend->balancer ? backend->balancer : backend->director->vcl_name;
    watchfire_lazy_note_return(backend->table->handle, pool, strlen(pool), servers,
                               WATCHFIRE_RETURN_STRAINED, watchfire_now_ns());
}

static void apply_control(void *context, int control) {
    struct wf_backend *backend = context;
    if (wf_is_matched(atomic_exchange(&backend->control, control))) {
        backend->table->matched -= count_servers(backend);
    }
    if (wf_is_matched(control)) {
        backend->table->matched += count_servers(backend);
    } else {
        backend->vcl->monitor->log_due_ns = watchfire_now_ns() + LOG_DELAY_NS;
    }
    wf_hook_apply(backend);
}

/* Logs the backends that have `control`. A pool logs its unmatched members itself. */
static void log_backends(const struct wf_vcl *vcl, int control, const char *cause) {
    struct vsb *names = VSB_new_auto();
    AN(names);
    size_t count = 0;
    const struct wf_backend *backend;
    VTAILQ_FOREACH(backend, &vcl->backends, list) {
        bool is_logged = backend->wrappers > 0 && control == WATCHFIRE_CONTROL_UNMATCHED;
        if (atomic_load(&backend->control) == control && !is_logged && ++count <= LOGGED_NAMES_MAX) {
            VSB_printf(names, "%s%s", count > 1 ? ", " : "", backend->director->vcl_name);
        }
    }
    if (count > LOGGED_NAMES_MAX) {
        VSB_printf(names, " and %zu more", count - LOGGED_NAMES_MAX);
    }
    AZ(VSB_finish(names));
    if (count > 0) {
        wf_log("VCL %s: no verdict applies to %s, because %s", VCL_Name(vcl->monitor->vcl),
               VSB_data(names), cause);
    }
    VSB_destroy(&names);
}

#define NO_REPORTS_NOTICE                                                                    \
    "it sends no failure reports, so an origin that answers with errors is not avoided early; " \
    "pass `reports`"

/* A replaced VCL stays warm for minutes. It withdraws its addresses, so that they page nobody. */
static void describe_vcl(const struct wf_vcl *vcl) {
    bool has_reports = vcl->reports.reporter != NULL;
    for (const struct vmod_watchfire_pool *pool = vcl->pools; pool; pool = pool->next) {
        has_reports |= pool->reports.reporter != NULL;
    }
    const char *notice = has_reports ? "" : NO_REPORTS_NOTICE;
    if (vcl->attached_table && !WF_CAN_HOOK) {
        notice = UNTESTED_NOTICE;
    }
    for (struct wf_table *table = vcl->tables; table; table = table->next) {
        watchfire_link_describe(table->link, vcl->file, !vcl->monitor->is_active, notice);
    }
    const struct wf_backend *backend;
    VTAILQ_FOREACH(backend, &vcl->backends, list) {
        watchfire_server server = wf_backend_describe(backend);
        watchfire_server host = {.address = server.address};
        watchfire_link_announce(backend->table->link, server.name, &host, !vcl->monitor->is_replaced);
    }
}

/* Returns true while the first reply of an agent is pending. */
static bool poll_tables(struct wf_vcl *vcl) {
    bool is_pending = false;
    AZ(pthread_mutex_lock(&vcl->lock));
    uint64_t now_ns = watchfire_now_ns();
    wf_hook_poll(vcl);
    for (struct wf_table *table = vcl->tables; table; table = table->next) {
        is_pending |= watchfire_controller_poll(
            table->controller, table->link, watchfire_lazy_table(table->handle, now_ns),
            vcl->monitor->is_replaced, now_ns, observe_backend, apply_control);
        watchfire_controller_visit_returns(table->controller, note_return);
    }
    AZ(pthread_mutex_unlock(&vcl->lock));
    return is_pending;
}

/* Returns whether `vcl` is the active VCL, or has the active label. */
static bool is_serving(const struct vcl *vcl) {
    const struct vcl *active = __atomic_load_n(&vcl_active, __ATOMIC_RELAXED);
    if (active == vcl || !active) {
        return active == vcl;
    }
    /* A worker takes the same reference for a request, and receives the VCL behind the label. */
    struct vcl *serving = NULL;
    VCL_Refresh(&serving);
    bool is_labelled = serving == vcl;
    VCL_Rel(&serving);
    return is_labelled;
}

static void report_state(const struct wf_vcl *vcl, uint64_t now_ns) {
    struct wf_monitor *monitor = vcl->monitor;
    bool is_active = is_serving(monitor->vcl);
    if (is_active != monitor->is_active) {
        monitor->is_active = is_active;
        monitor->is_replaced = !is_active;
        monitor->log_due_ns = now_ns + LOG_DELAY_NS;
        describe_vcl(vcl);
    }
    if (now_ns >= monitor->heartbeat_due_ns) {
        monitor->heartbeat_due_ns = now_ns + HEARTBEAT_NS;
        for (const struct wf_table *table = vcl->tables; table; table = table->next) {
            watchfire_lazy_heartbeat(table->handle, monitor->name, table->servers, table->matched, now_ns);
        }
    }
    if (now_ns >= monitor->log_due_ns && !monitor->is_replaced) {
        monitor->log_due_ns = UINT64_MAX;
        log_backends(vcl, WATCHFIRE_CONTROL_UNMATCHED, "no origin matches");
        log_backends(vcl, WATCHFIRE_CONTROL_OTHER_PROBE,
                     "the agent has converted another probe; load and use the file that it follows");
    }
}

static void *run(void *argument) {
    struct wf_vcl *vcl = argument;
    struct timespec due;
    do {
        report_state(vcl, watchfire_now_ns());
        poll_tables(vcl);
        AZ(clock_gettime(CLOCK_MONOTONIC, &due));
        due.tv_sec += (due.tv_nsec + POLL_NS) / NS_PER_S;
        due.tv_nsec = (due.tv_nsec + POLL_NS) % NS_PER_S;
    } while (sem_clockwait(&vcl->monitor->stop, CLOCK_MONOTONIC, &due) != 0);
    return NULL;
}

static void add_backends(struct wf_vcl *vcl) {
    struct vsb *probe = VSB_new_auto();
    AN(probe);
    struct wf_backend *backend;
    VTAILQ_FOREACH(backend, &vcl->backends, list) {
        VSB_clear(probe);
        wf_probe_describe(backend, probe);
        AZ(VSB_finish(probe));
        watchfire_server server = wf_backend_describe(backend);
        /* The directors do not reveal their weights. A pool avoids its own members. */
        uint32_t weight = backend->balancer && backend->wrappers == 0;
        watchfire_controller_add_weighted(backend->table->controller, backend,
                                          backend->group ? backend->group : (uintptr_t)backend, &server,
                                          (watchfire_name){VSB_data(probe), VSB_len(probe)}, weight);
        backend->table->servers += count_servers(backend);
        atomic_store(&backend->control, WATCHFIRE_CONTROL_UNMATCHED);
        atomic_store(&backend->health, WF_OWN_HEALTH);
        backend->has_result = false;
    }
    VSB_destroy(&probe);
}

bool wf_monitor_start(VRT_CTX, struct wf_vcl *vcl) {
    if (vcl->monitor || !vcl->tables) {
        return true;
    }
    uint64_t now_ns = watchfire_now_ns();
    struct wf_monitor *monitor = vcl->monitor = malloc(sizeof *monitor);
    AN(monitor);
    *monitor = (struct wf_monitor){.vcl = ctx->vcl, .log_due_ns = now_ns + LOG_DELAY_NS};
    AZ(sem_init(&monitor->stop, 0, 0));
    snprintf(monitor->name, sizeof monitor->name, "Varnish (process %d, VCL %s)", (int)getpid(),
             VCL_Name(ctx->vcl));
    for (struct wf_table *table = vcl->tables; table; table = table->next) {
        table->controller = watchfire_controller_new();
        if (vcl->is_dry_run) {
            watchfire_controller_start_trial(table->controller);
        }
        table->link = watchfire_link_new(table->handle, "varnish", monitor->name, "");
        table->servers = table->matched = 0;
        watchfire_link_report_load(table->link, vcl->read_ms, vcl->read_ms, now_ns);
    }
    add_backends(vcl);
    describe_vcl(vcl);
    uint64_t deadline_ns = watchfire_now_ns() + FIRST_REPLY_NS;
    while (poll_tables(vcl) && watchfire_now_ns() < deadline_ns) {
        usleep(1000);
    }
    monitor->has_thread = pthread_create(&monitor->thread, NULL, run, vcl) == 0;
    if (!monitor->has_thread) {
        wf_monitor_stop(vcl);
    }
    return vcl->monitor != NULL;
}

void wf_monitor_stop(struct wf_vcl *vcl) {
    if (!vcl->monitor) {
        return;
    }
    if (vcl->monitor->has_thread) {
        AZ(sem_post(&vcl->monitor->stop));
        AZ(pthread_join(vcl->monitor->thread, NULL));
    }
    for (struct wf_table *table = vcl->tables; table; table = table->next) {
        watchfire_controller_free(table->controller);
        watchfire_link_free(table->link);
    }
    free(vcl->monitor);
    vcl->monitor = NULL;
}
