/* The JSON status and the output of backend.list. */
#include "vmod_watchfire.h"

static const char *boolean(bool value) {
    return value ? "true" : "false";
}

static const char *verdict_name(const struct wf_member *member) {
    if (!member->pool->has_table) {
        return "no-table";
    }
    if (member->origin_bytes == 0) {
        return "unmatched";
    }
    switch (member->answer.verdict) {
    case WATCHFIRE_UP:
        return member->answer.flags & WATCHFIRE_DEGRADED ? "degraded" : "up";
    case WATCHFIRE_DOWN:
        return "down";
    case WATCHFIRE_DRAINING:
        return "draining";
    default:
        return "unknown";
    }
}

/* Returns whether a director would use member. Unlike VRT_Healthy on the wrapper,
 * this function does not poll, so the caller may hold the pool's lock. */
static bool is_healthy(const struct wf_member *member) {
    return member->selected || member->wrapper->vdir->admin_health == VDI_AH_HEALTHY;
}

static void append_member(struct vsb *out, const struct wf_member *member) {
    VSB_cat(out, "{\"name\":");
    wf_quote(out, member->backend->vcl_name);
    VSB_cat(out, ",\"address\":");
    wf_quote(out, member->address);
    VSB_cat(out, ",\"explicit_origin\":");
    wf_quote(out, member->explicit_origin);
    if (member->origin_bytes > 0) {
        VSB_cat(out, ",\"origin\":");
        wf_quote_bytes(out, member->origin, member->origin_bytes);
        VSB_cat(out, ",\"reason\":");
        wf_quote(out, watchfire_reason(member->answer.reason));
    } else {
        VSB_cat(out, ",\"origin\":null,\"reason\":null");
    }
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
