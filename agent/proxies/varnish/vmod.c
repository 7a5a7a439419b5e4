/* The VCL interface, the wrapper director and the lifecycle of a VCL. */
#include <stdio.h>

#include "vmod_watchfire.h"

#include <cache/cache_backend.h>
#include <vcl.h>
#include <vsa.h>
#include <vtcp.h>

#include "vcc_if.h"

/* The pools and tables of one VCL. */
struct vcl_state {
    struct vmod_watchfire_pool *pools;
    struct wf_table *tables;
    /* NULL unless the VCL is warm. */
    struct wf_heartbeat *heartbeat;
};

/* A string that lives until the end of a task. A status can exceed the workspace. */
struct task_string {
    struct task_string *next;
    struct vsb *text;
};

static VCL_BOOL wrapper_healthy(VRT_CTX, VCL_BACKEND wrapper, VCL_TIME *changed) {
    struct wf_member *member = wrapper->priv;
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
    struct vcl_state *state = priv;
    while (state->tables) {
        struct wf_table *table = state->tables;
        state->tables = table->next;
        wf_table_free(table);
    }
    free(state);
}

int vmod_handle_event(VRT_CTX, struct vmod_priv *priv, enum vcl_event_e event) {
    static const struct vmod_priv_methods methods = {
        .magic = VMOD_PRIV_METHODS_MAGIC, .type = "watchfire VCL", .fini = free_vcl_state};
    struct vcl_state *state = priv->priv;
    if (event == VCL_EVENT_LOAD) {
        priv->priv = calloc(1, sizeof *state);
        AN(priv->priv);
        priv->methods = &methods;
    } else if (event == VCL_EVENT_WARM) {
        /* Reports a missing table and unmatched backends before the first request. */
        for (struct vmod_watchfire_pool *pool = state->pools; pool; pool = pool->next) {
            atomic_store(&pool->polled_ns, 0);
            wf_pool_update(ctx, pool);
        }
        wf_heartbeat_stop(&state->heartbeat);
        state->heartbeat = wf_heartbeat_start(ctx, state->pools, state->tables);
    } else if (event == VCL_EVENT_COLD) {
        wf_heartbeat_stop(&state->heartbeat);
        /* A mapping would keep a replaced table in memory. */
        for (struct wf_table *table = state->tables; table; table = table->next) {
            wf_table_close(table);
        }
    }
    return 0;
}

VCL_VOID vmod_pool__init(VRT_CTX, struct vmod_watchfire_pool **result, const char *name,
                         struct vmod_priv *priv, VCL_STRING table, VCL_INT at_least,
                         VCL_INT share_percent, VCL_ENUM when_stale, VCL_STRING reports) {
    const char *error = NULL;
    watchfire_reporter *reporter = NULL;
    if (!table || table[0] != '/') {
        error = "table must be an absolute path, such as \"/run/watchfire/table\"";
    } else if (at_least < 0 || at_least > UINT32_MAX) {
        error = "at_least must be from 0 to 4294967295";
    } else if (share_percent < 0 || share_percent > 100) {
        error = "share_percent must be from 0 to 100";
    } else if (reports && (reports[0] != '/' || watchfire_reporter_open(reports, &reporter) < 0)) {
        error = "reports must be an absolute path of at most 107 bytes";
    }
    if (error) {
        VRT_fail(ctx, "watchfire: failed to create pool %s: %s", name, error);
        return;
    }

    struct vcl_state *state = priv->priv;
    struct vmod_watchfire_pool *pool = calloc(1, sizeof *pool);
    AN(pool);
    pool->name = strdup(name);
    AN(pool->name);
    int printed = asprintf(&pool->full_name, "%s.%s", VCL_Name(ctx->vcl), name);
    assert(printed > 0);
    pool->table = wf_table_find_or_add(&state->tables, table);
    pool->reporter = reporter;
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
        free(member->explicit_origin);
        free(member);
    }
    AZ(pthread_mutex_destroy(&pool->lock));
    watchfire_reporter_close(pool->reporter);
    free(pool->members);
    free(pool->servers);
    free(pool->usages);
    watchfire_tracker_free(pool->tracker);
    free(pool->full_name);
    free(pool->name);
    free(pool);
}

/* Writes the address of backend to address. Like Varnish by default, it prefers IPv4. */
static void format_address(VCL_BACKEND backend, char address[ADDRESS_BYTES]) {
    const struct backend *details = backend->priv;
    assert(details->magic == BACKEND_MAGIC);
    const struct vrt_endpoint *endpoint = details->endpoint;
    VCL_IP ip = endpoint->ipv4 ? endpoint->ipv4 : endpoint->ipv6;
    if (endpoint->uds_path || !ip) {
        return;
    }
    char host[INET6_ADDRSTRLEN], port[sizeof "65535"];
    VTCP_name(ip, host, sizeof host, port, sizeof port);
    snprintf(address, ADDRESS_BYTES, strchr(host, ':') ? "[%s]:%s" : "%s:%s", host, port);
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
    if (origin && (!member->explicit_origin || strcmp(origin, member->explicit_origin) != 0)) {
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
    if (origin) {
        member->explicit_origin = strdup(origin);
        AN(member->explicit_origin);
    }
    format_address(backend, member->address);
    member->has_probe = ((const struct backend *)backend->priv)->probe != NULL;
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
    const struct vcl_state *state = priv->priv;
    struct vsb *out = new_task_string(task);
    VSB_cat(out, "{\"pools\":[");
    for (struct vmod_watchfire_pool *pool = state->pools; pool; pool = pool->next) {
        wf_status_pool(ctx, pool, out);
        VSB_cat(out, pool->next ? "," : "");
    }
    VSB_cat(out, "]}");
    AZ(VSB_finish(out));
    return VSB_data(out);
}
