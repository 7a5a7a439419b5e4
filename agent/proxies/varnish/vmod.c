/* The VCL interface, the wrapper director and the lifecycle of a VCL. */
#include <dlfcn.h>
#include <stdio.h>

#include "vmod_watchfire.h"

#include <vtim.h>

#include "vcc_if.h"

/* A string that lives until the end of a task. A status can exceed the workspace. */
struct task_string {
    struct task_string *next;
    struct vsb *text;
};

static VCL_BOOL wrapper_healthy(VRT_CTX, VCL_BACKEND wrapper, VCL_TIME *changed) {
    struct wf_member *member = wrapper->priv;
    if (!ctx->bo && wf_listed_director) {
        wf_backend_join(member->target, wf_listed_director);
        return false;
    }
    wf_observe_retry(ctx);
    wf_pool_update(ctx, member->pool);
    bool used = atomic_load(&member->used);
    bool healthy = VRT_Healthy(ctx, member->backend, changed);
    /* The shard director starts its rampup at this time. */
    if (changed) {
        VCL_TIME used_changed = atomic_load(&member->changed);
        *changed = used_changed > *changed ? used_changed : *changed;
    }
    return used && healthy;
}

/* Ignores the verdict, so that a request does not fail if the verdict changes
 * after a director has selected the wrapper. */
static VCL_BACKEND wrapper_resolve(VRT_CTX, VCL_BACKEND wrapper) {
    struct wf_member *member = wrapper->priv;
    if (wrapper->vdir->admin_health == VDI_AH_SICK) {
        return NULL;
    }
    wf_observe_fetch(ctx, member);
    return member->backend;
}

static const struct vdi_methods wrapper_methods = {
    .magic = VDI_METHODS_MAGIC,
    .type = "watchfire",
    .healthy = wrapper_healthy,
    .resolve = wrapper_resolve,
    .list = wf_status_list,
};

static void free_vcl_state(VRT_CTX, void *priv) {
    (void)ctx;
    struct wf_vcl *state = priv;
    wf_monitor_stop(state);
    wf_backends_free(state);
    watchfire_reporter_close(state->reports.reporter);
    free(state->except);
    AZ(pthread_mutex_destroy(&state->lock));
    while (state->tables) {
        struct wf_table *table = state->tables;
        state->tables = table->next;
        wf_table_free(table);
    }
    free(state);
}

/* Finds the main file of the compiled VCL that contains priv, and the time at which it was read.
 * A restarted child loads that VCL again, however the file has changed since then. */
static void identify_source(struct wf_vcl *state, const struct vmod_priv *priv) {
    state->file = "";
    double read_s = VTIM_real();
    Dl_info object;
    void *handle = dladdr(priv, &object) ? dlopen(object.dli_fname, RTLD_NOW | RTLD_NOLOAD) : NULL;
    if (handle) {
        const struct VCL_conf *conf = dlsym(handle, "VCL_conf");
        state->file = conf && conf->nsrc > 0 ? conf->srcname[0] : "";
        AZ(dlclose(handle));
        /* The manager names the directory vcl_NAME.TIME before it starts the compiler. */
        (void)sscanf(object.dli_fname, "vcl_%*[^.].%lf/", &read_s);
    }
    state->read_ms = (uint64_t)(read_s * 1e3);
}

int vmod_handle_event(VRT_CTX, struct vmod_priv *priv, enum vcl_event_e event) {
    static const struct vmod_priv_methods methods = {
        .magic = VMOD_PRIV_METHODS_MAGIC, .type = "watchfire VCL", .fini = free_vcl_state};
    struct wf_vcl *state = priv->priv;
    if (event == VCL_EVENT_LOAD) {
        priv->priv = state = calloc(1, sizeof *state);
        AN(state);
        VTAILQ_INIT(&state->backends);
        VTAILQ_INIT(&state->resuming);
        AZ(pthread_mutex_init(&state->lock, NULL));
        identify_source(state, priv);
        priv->methods = &methods;
    } else if (event == VCL_EVENT_WARM) {
        /* The backends receive their warm event later, so no probe has started. */
        wf_directors_attach(ctx, state);
        if (!wf_monitor_start(ctx, state)) {
            VSB_cat(ctx->msg, "watchfire: failed to start a thread; raise the limit on tasks");
            return -1;
        }
        /* Reports a missing table and unmatched backends before the first request. */
        for (struct vmod_watchfire_pool *pool = state->pools; pool; pool = pool->next) {
            atomic_store(&pool->polled_ns, 0);
            wf_pool_update(ctx, pool);
        }
    } else if (event == VCL_EVENT_COLD) {
        wf_monitor_stop(state);
        /* A mapping would keep a replaced table in memory. */
        for (struct wf_table *table = state->tables; table; table = table->next) {
            wf_table_close(table);
        }
    }
    return 0;
}

/* Validates both paths, and opens *reporter unless reports is NULL. Returns an error, or NULL. */
static const char *open_paths(VCL_STRING table, VCL_STRING reports, watchfire_reporter **reporter) {
    if (!table || table[0] != '/') {
        return "table must be an absolute path, such as \"/run/watchfire/table\"";
    }
    if (reports && (reports[0] != '/' || watchfire_reporter_open(reports, reporter) < 0)) {
        return "reports must be an absolute path of at most 107 bytes";
    }
    return NULL;
}

#define POOL_IN_DRY_RUN "a pool always steers requests; remove either the pools or dry_run"

VCL_VOID vmod_attach(VRT_CTX, struct vmod_priv *priv, VCL_STRING table, VCL_STRING reports,
                     VCL_STRING except, VCL_BOOL dry_run) {
    struct wf_vcl *state = priv->priv;
    const char *error = "call attach() once, in vcl_init";
    if (dry_run && state->pools) {
        error = POOL_IN_DRY_RUN;
    } else if (ctx->method == VCL_MET_INIT && !state->attached_table) {
        error = open_paths(table, reports && *reports ? reports : NULL, &state->reports.reporter);
    }
    if (error) {
        VRT_fail(ctx, "watchfire: failed to attach: %s", error);
        return;
    }
    state->attached_table = wf_table_find_or_add(&state->tables, table);
    REPLACE(state->except, except);
    state->is_dry_run = dry_run;
    state->first_director = wf_directors_first(ctx);
}

VCL_VOID vmod_pool__init(VRT_CTX, struct vmod_watchfire_pool **result, const char *name,
                         struct vmod_priv *priv, VCL_STRING table, VCL_INT at_least,
                         VCL_INT share_percent, VCL_ENUM when_stale, VCL_STRING reports) {
    const char *error;
    watchfire_reporter *reporter = NULL;
    struct wf_vcl *state = priv->priv;
    if (state->is_dry_run) {
        error = POOL_IN_DRY_RUN;
    } else if (at_least < 0 || at_least > UINT32_MAX) {
        error = "at_least must be from 0 to 4294967295";
    } else if (share_percent < 0 || share_percent > 100) {
        error = "share_percent must be from 0 to 100";
    } else {
        error = open_paths(table, reports, &reporter);
    }
    if (error) {
        VRT_fail(ctx, "watchfire: failed to create pool %s: %s", name, error);
        return;
    }

    struct vmod_watchfire_pool *pool = calloc(1, sizeof *pool);
    AN(pool);
    pool->name = strdup(name);
    AN(pool->name);
    int printed = asprintf(&pool->full_name, "%s.%s", VCL_Name(ctx->vcl), name);
    assert(printed > 0);
    pool->table = wf_table_find_or_add(&state->tables, table);
    pool->vcl = state;
    pool->reports.reporter = reporter;
    pool->rule = (watchfire_rule){
        .at_least = (uint32_t)at_least,
        .share_percent = (uint8_t)share_percent,
        .when_stale = when_stale == VENUM(open)     ? WATCHFIRE_OPEN
                      : when_stale == VENUM(static) ? WATCHFIRE_STATIC
                                                    : WATCHFIRE_LAST_RESORT,
    };
    AZ(pthread_mutex_init(&pool->lock, NULL));
    pool->tracker = watchfire_tracker_new();

    struct vmod_watchfire_pool **last = &state->pools;
    while (*last) {
        last = &(*last)->next;
    }
    *result = *last = pool;
}

/* Varnish only destroys pools together with their VCL, so the pool need not leave the list. */
VCL_VOID vmod_pool__fini(struct vmod_watchfire_pool **pointer) {
    struct vmod_watchfire_pool *pool = *pointer;
    *pointer = NULL;
    if (!pool) {
        return;
    }
    for (size_t i = 0; i < pool->count; i++) {
        struct wf_member *member = pool->members[i];
        /* A director that is destroyed later may still hold a reference to the wrapper. */
        VRT_DisableDirector(member->wrapper);
        VRT_Assign_Backend(&member->wrapper, NULL);
        VRT_Assign_Backend(&member->backend, NULL);
        free(member);
    }
    AZ(pthread_mutex_destroy(&pool->lock));
    watchfire_reporter_close(pool->reports.reporter);
    free(pool->members);
    free(pool->servers);
    free(pool->ranked);
    watchfire_tracker_free(pool->tracker);
    free(pool->full_name);
    free(pool->name);
    free(pool);
}

static struct wf_member *find_member(const struct vmod_watchfire_pool *pool, VCL_BACKEND backend) {
    for (size_t i = 0; i < pool->count; i++) {
        if (pool->members[i]->backend == backend) {
            return pool->members[i];
        }
    }
    return NULL;
}

/* Returns why backend cannot be wrapped, or NULL. member is its existing entry, if any. */
static const char *wrap_error(VRT_CTX, const struct wf_member *member, VCL_BACKEND backend,
                              VCL_STRING origin) {
    if (!backend) {
        return "the backend is none; pass a backend that has an address";
    }
    if (strcmp(backend->vdir->methods->type, "backend") != 0) {
        return "it is a director; wrap each of its backends instead";
    }
    if (origin && (!*origin || strlen(origin) > WATCHFIRE_NAME_BYTES)) {
        return "origin must have 1 to 255 bytes";
    }
    if (!member) {
        return ctx->method == VCL_MET_INIT ? NULL : "it is not in the pool; wrap it in vcl_init";
    }
    const char *known = member->target->explicit_origin;
    if (origin && (!known || strcmp(origin, known) != 0)) {
        return "it is already wrapped with a different origin; set origin in the first call";
    }
    return NULL;
}

VCL_BACKEND vmod_pool_wrap(VRT_CTX, struct vmod_watchfire_pool *pool, VCL_BACKEND backend,
                           VCL_STRING origin) {
    struct wf_member *member = find_member(pool, backend);
    const char *error = wrap_error(ctx, member, backend, origin);
    if (error) {
        VRT_fail(ctx, "watchfire: pool %s failed to wrap %s: %s", pool->name,
                 backend ? backend->vcl_name : "a backend", error);
        return NULL;
    }
    if (member) {
        return member->wrapper;
    }

    member = calloc(1, sizeof *member);
    AN(member);
    member->pool = pool;
    atomic_init(&member->used, true);
    member->target = wf_backend_find_or_add(pool->vcl, backend, pool->table, origin);
    member->target->wrappers++;
    wf_backend_join(member->target, pool);
    VRT_Assign_Backend(&member->backend, backend);
    member->wrapper =
        VRT_AddDirector(ctx, &wrapper_methods, member, "%s:%s", pool->name, backend->vcl_name);
    AN(member->wrapper);
    wf_pool_add(pool, member);
    return member->wrapper;
}

static void free_task_strings(VRT_CTX, void *priv) {
    (void)ctx;
    for (struct task_string *string = priv, *next; string; string = next) {
        next = string->next;
        VSB_destroy(&string->text);
        free(string);
    }
}

/* Returns an empty buffer that is freed at the end of task. */
static struct vsb *new_task_string(struct vmod_priv *task) {
    static const struct vmod_priv_methods methods = {
        .magic = VMOD_PRIV_METHODS_MAGIC, .type = "watchfire status", .fini = free_task_strings};
    struct task_string *string = malloc(sizeof *string);
    AN(string);
    string->text = VSB_new_auto();
    AN(string->text);
    string->next = task->priv;
    task->priv = string;
    task->methods = &methods;
    return string->text;
}

VCL_STRING vmod_pool_status(VRT_CTX, struct vmod_watchfire_pool *pool, struct vmod_priv *task) {
    struct vsb *out = new_task_string(task);
    wf_status_pool(ctx, pool, out);
    AZ(VSB_finish(out));
    return VSB_data(out);
}

VCL_STRING vmod_status(VRT_CTX, struct vmod_priv *priv, struct vmod_priv *task) {
    const struct wf_vcl *state = priv->priv;
    struct vsb *out = new_task_string(task);
    VSB_cat(out, "{\"pools\":[");
    for (struct vmod_watchfire_pool *pool = state->pools; pool; pool = pool->next) {
        wf_status_pool(ctx, pool, out);
        VSB_cat(out, pool->next ? "," : "");
    }
    VSB_cat(out, "],\"attached\":[");
    const char *separator = "";
    const struct wf_backend *backend;
    VTAILQ_FOREACH(backend, &state->backends, list) {
        if (backend->own_methods) {
            VSB_cat(out, separator);
            wf_status_attached(ctx, backend, out);
            separator = ",";
        }
    }
    VSB_cat(out, "]}");
    AZ(VSB_finish(out));
    return VSB_data(out);
}
