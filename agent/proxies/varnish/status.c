/* The JSON status and the output of backend.list. */
#include "vmod_watchfire.h"

static const char *boolean(bool value) {
    return value ? "true" : "false";
}

static const char *answer_name(bool has_table, bool is_matched, const watchfire_answer *answer) {
    if (!has_table) {
        return "no-table";
    }
    if (!is_matched) {
        return "unmatched";
    }
    switch (answer->verdict) {
    case WATCHFIRE_UP:
        return answer->flags & WATCHFIRE_DEGRADED ? "degraded" : "up";
    case WATCHFIRE_DOWN:
        return "down";
    case WATCHFIRE_DRAINING:
        return "draining";
    default:
        return "unknown";
    }
}

static const char *verdict_name(const struct wf_member *member) {
    return answer_name(member->pool->has_table, member->origin_bytes > 0, &member->answer);
}

/* Returns whether a director would use member. Unlike VRT_Healthy on the wrapper,
 * this function does not poll, so the caller may hold the pool's lock. */
static bool is_healthy(const struct wf_member *member) {
    return member->selected || member->wrapper->vdir->admin_health == VDI_AH_HEALTHY;
}

/* Opens a JSON object with the fields that wrapped and attached backends share. */
static void append_match(struct vsb *out, const struct wf_backend *backend, watchfire_name origin,
                         const watchfire_answer *answer) {
    VSB_cat(out, "{\"name\":");
    wf_quote(out, backend->director->vcl_name);
    VSB_cat(out, ",\"address\":");
    wf_quote(out, backend->address);
    VSB_cat(out, ",\"explicit_origin\":");
    wf_quote(out, backend->explicit_origin);
    if (origin.length > 0) {
        VSB_cat(out, ",\"origin\":");
        wf_quote_bytes(out, origin.bytes, origin.length);
        VSB_cat(out, ",\"reason\":");
        wf_quote(out, watchfire_reason(answer->reason));
    } else {
        VSB_cat(out, ",\"origin\":null,\"reason\":null");
    }
}

static void append_member(struct vsb *out, const struct wf_member *member) {
    append_match(out, member->target, (watchfire_name){member->origin, member->origin_bytes},
                 &member->answer);
    VSB_printf(out, ",\"other_address\":%s,\"left_to_probe\":%s", boolean(member->has_other_address),
               boolean(member->is_left_to_probe));
    VSB_printf(out, ",\"verdict\":\"%s\",\"sick_in_varnish\":%s,\"used\":%s}", verdict_name(member),
               boolean(!member->available), boolean(is_healthy(member)));
}

static void append_table(struct vsb *out, struct wf_table *table) {
    VSB_cat(out, "{\"path\":");
    wf_quote(out, table->path);
    const watchfire_table *handle = watchfire_lazy_table(table->handle, watchfire_now_ns());
    AZ(pthread_mutex_lock(&table->lock));
    VSB_cat(out, ",\"error\":");
    wf_quote(out, table->error);
    AZ(pthread_mutex_unlock(&table->lock));
    const char *state = "unavailable";
    if (handle) {
        state = watchfire_fresh(handle, watchfire_now_ns(), NULL) ? "fresh" : "stale";
    }
    VSB_printf(out, ",\"state\":\"%s\"}", state);
}

void wf_status_pool(VRT_CTX, struct vmod_watchfire_pool *pool, struct vsb *out) {
    wf_pool_update(ctx, pool);
    AZ(pthread_mutex_lock(&pool->lock));
    VSB_cat(out, "{\"name\":");
    wf_quote(out, pool->name);
    VSB_cat(out, ",\"table\":");
    append_table(out, pool->table);
    VSB_printf(out, ",\"panic\":%s,\"unmatched\":[", boolean(pool->panic));
    const char *separator = "";
    for (size_t i = 0; i < pool->count; i++) {
        if (pool->members[i]->origin_bytes == 0) {
            VSB_cat(out, separator);
            wf_quote(out, pool->members[i]->backend->vcl_name);
            separator = ",";
        }
    }
    VSB_cat(out, "],\"backends\":[");
    for (size_t i = 0; i < pool->count; i++) {
        VSB_cat(out, i > 0 ? "," : "");
        append_member(out, pool->members[i]);
    }
    VSB_cat(out, "]}");
    AZ(pthread_mutex_unlock(&pool->lock));
}

static void append_details(struct vsb *out, const struct wf_member *member) {
    /* Varnish does not align a line that starts with a space. */
    VSB_cat(out, "\n Watchfire: ");
    if (member->origin_bytes > 0) {
        VSB_cat(out, "origin ");
        wf_quote_bytes(out, member->origin, member->origin_bytes);
        VSB_printf(out, " is %s because %s", verdict_name(member),
                   watchfire_reason(member->answer.reason));
    } else {
        VSB_cat(out, member->pool->has_table ? "no origin matches" : "the table cannot be opened");
    }
    VSB_cat(out, member->pool->panic ? "; the pool is in panic mode\n" : "\n");
}

void wf_status_list(VRT_CTX, VCL_BACKEND wrapper, struct vsb *out, int details, int json) {
    const struct wf_member *member = wrapper->priv;
    bool healthy = VRT_Healthy(ctx, wrapper, NULL);
    const char *health = healthy ? "healthy" : "sick";
    wf_pool_update(ctx, member->pool);
    AZ(pthread_mutex_lock(&member->pool->lock));
    if (json && details) {
        append_member(out, member);
        VSB_cat(out, ",\n");
    } else if (json) {
        /* Monitoring tools expect the same three elements as for a probe. */
        VSB_printf(out, "[%d, 1, \"%s\"]", healthy, health);
    } else if (details) {
        append_details(out, member);
    } else {
        VSB_printf(out, "%s\t%s", verdict_name(member), health);
    }
    AZ(pthread_mutex_unlock(&member->pool->lock));
}

static const struct {
    const char *key;
    const char *text;
} CONTROLS[] = {
    [WATCHFIRE_CONTROL_UNMATCHED] = {"unmatched", "Varnish decides, because no origin matches"},
    [WATCHFIRE_CONTROL_OTHER_PROBE] = {"other_probe", "Varnish decides, because the agent has another probe"},
    [WATCHFIRE_CONTROL_UNPROVEN] = {"unproven", "Varnish decides until its probe agrees with a current verdict"},
    [WATCHFIRE_CONTROL_OWN] = {"not_current", "Varnish decides, because there is no current verdict"},
    [WATCHFIRE_CONTROL_UP] = {"watchfire", "the origin is up, and Varnish sends no probe"},
    [WATCHFIRE_CONTROL_DOWN] = {"watchfire", "the origin is down or draining, and Varnish sends no probe"},
    [WATCHFIRE_CONTROL_VERIFY] = {"verifying", "the origin is down, and Varnish is verifying that"},
    [WATCHFIRE_CONTROL_TRIAL] = {"dry_run", "Varnish decides, because this is a dry run"},
    [WATCHFIRE_CONTROL_RESTORE] = {"unproven", "Varnish decides, because the Down came from another probe"},
    [WATCHFIRE_CONTROL_AVOIDED] = {"watchfire", "the origin is avoided, and Varnish sends no probe"},
};

void wf_status_attached(VRT_CTX, const struct wf_backend *backend, struct vsb *out) {
    char origin[WATCHFIRE_NAME_BYTES];
    watchfire_answer answer;
    watchfire_server server = wf_backend_describe(backend);
    uint64_t now_ns = watchfire_now_ns();
    const watchfire_table *table = watchfire_lazy_table(backend->table->handle, now_ns);
    int bytes = watchfire_match(table, &server, now_ns, origin, &answer);
    append_match(out, backend, (watchfire_name){origin, bytes > 0 ? bytes : 0}, &answer);
    VSB_printf(out, ",\"verdict\":\"%s\",\"control\":\"%s\",\"used\":%s}",
               answer_name(table, bytes > 0, &answer), CONTROLS[atomic_load(&backend->control)].key,
               boolean(VRT_Healthy(ctx, backend->director, NULL)));
}

void wf_status_list_attached(VRT_CTX, const struct wf_backend *backend, struct vsb *out, int details,
                             int json) {
    int control = atomic_load(&backend->control);
    int health = control == WATCHFIRE_CONTROL_AVOIDED ? 0 : atomic_load(&backend->health);
    const char *health_name = health ? "healthy" : "sick";
    if (health == WF_OWN_HEALTH || (details && (json || !wf_has_verdict(control)))) {
        backend->own_methods->list(ctx, backend->director, out, details, json);
    } else if (json) {
        VSB_printf(out, "[%d, 1, \"%s\"]", health, health_name);
    } else if (!details) {
        VSB_printf(out, "%s\t%s", wf_has_verdict(control) ? "watchfire" : "resuming", health_name);
    }
    if (details && json) {
        VSB_cat(out, "\"watchfire\": ");
        wf_status_attached(ctx, backend, out);
        VSB_cat(out, ",\n");
    } else if (details) {
        VSB_printf(out, "\n Watchfire: %s\n", CONTROLS[control].text);
    }
}
