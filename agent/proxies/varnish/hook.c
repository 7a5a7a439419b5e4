/* Replaces the methods of an attached backend, so that its verdict can stand in for its probe.
 *
 * The hook sets the health before it pauses or resumes a probe, and the probe's window is then filled
 * to match. After a resumption, the hook keeps that health until the first result. */
#include "vmod_watchfire.h"

#include <fnmatch.h>
#include <vtim.h>

/* The time for which a fetch may still use a backend that was selected before it became sick. */
#define SELECTION_GRACE_S 0.5

_Thread_local VCL_BACKEND wf_listed_director;

/* Returns whether a standard director can move requests away from an avoided backend. */
static bool balances(VCL_BACKEND director) {
    return fnmatch("@(round-robin|random|shard)", director->vdir->methods->type, FNM_EXTMATCH) == 0;
}

static struct wf_backend *backend_of(VCL_BACKEND director) {
    return TRUST_ME(director->vdir->methods);
}

bool wf_hook_is_healthy(const struct wf_backend *backend) {
    /* The second load covers a pause that happens after the first one. */
    int health = atomic_load(&backend->health);
    bool is_sick = backend->details->probe && __atomic_load_n(&backend->details->sick, __ATOMIC_ACQUIRE);
    health = health == WF_OWN_HEALTH ? atomic_load(&backend->health) : health;
    return health == WF_OWN_HEALTH ? !is_sick : health;
}

/* Returns the time of the last change of health, at which the shard director starts its rampup. */
static VCL_TIME find_change(const struct wf_backend *backend) {
    bool is_own = backend->details->probe && atomic_load(&backend->health) == WF_OWN_HEALTH;
    return is_own ? backend->details->changed : atomic_load(&backend->changed);
}

static void set_health(struct wf_backend *backend, bool is_healthy) {
    bool has_changed = wf_hook_is_healthy(backend) != is_healthy;
    atomic_store(&backend->changed, has_changed ? VTIM_real() : find_change(backend));
    atomic_store(&backend->health, is_healthy);
#if VRT_MAJOR_VERSION >= 21
    if (has_changed && !is_healthy) {
        /* Wakes the fetches that wait for a connection. */
        backend->own_methods->event(backend->director, VDI_EVENT_SICK);
    }
#endif
}

static void set_resuming(struct wf_backend *backend, bool is_resuming) {
    if (is_resuming && !backend->is_resuming) {
        VTAILQ_INSERT_TAIL(&backend->vcl->resuming, backend, resuming);
    } else if (!is_resuming && backend->is_resuming) {
        VTAILQ_REMOVE(&backend->vcl->resuming, backend, resuming);
    }
    backend->is_resuming = is_resuming;
}

void wf_hook_apply(struct wf_backend *backend) {
    if (!backend->is_warm) {
        return;
    }
    int control = atomic_load(&backend->control);
    if (wf_has_verdict(control) || control == WATCHFIRE_CONTROL_VERIFY ||
        control == WATCHFIRE_CONTROL_RESTORE) {
        bool is_healthy = control != WATCHFIRE_CONTROL_DOWN && control != WATCHFIRE_CONTROL_VERIFY;
        bool has_changed = wf_hook_is_healthy(backend) != is_healthy;
        set_health(backend, is_healthy);
        __atomic_store_n(&backend->director->vdir->methods, &backend->methods, __ATOMIC_RELEASE);
        /* The window of a running probe can only be refilled by a pause. */
        wf_probe_switch(backend, backend->is_probing && !has_changed);
    } else if (!backend->details->probe) {
        set_health(backend, true);
        atomic_store(&backend->health, WF_OWN_HEALTH);
    }
    wf_probe_switch(backend, !wf_has_verdict(control));
    set_resuming(backend, backend->is_probing && atomic_load(&backend->health) != WF_OWN_HEALTH);
}

void wf_hook_poll(struct wf_vcl *vcl) {
    for (struct wf_backend *backend = VTAILQ_FIRST(&vcl->resuming), *next; backend; backend = next) {
        next = VTAILQ_NEXT(backend, resuming);
        if (wf_probe_result(backend) == 0) {
            continue;
        }
        if (atomic_load(&backend->health) == !backend->details->sick) {
            backend->details->changed = atomic_load(&backend->changed);
        }
        atomic_store(&backend->health, WF_OWN_HEALTH);
        set_resuming(backend, false);
    }
}

static VCL_BOOL hook_healthy(VRT_CTX, VCL_BACKEND director, VCL_TIME *changed) {
    struct wf_backend *backend = backend_of(director);
    if (changed) {
        *changed = find_change(backend);
    }
    if (!ctx->bo && wf_listed_director) {
        wf_backend_join(backend, wf_listed_director);
        if (!backend->balancer && balances(wf_listed_director)) {
            backend->balancer = wf_listed_director->vcl_name;
        }
        return false;
    }
    bool is_connecting = ctx->bo && ctx->method == 0 && ctx->bo->director_state == DIR_S_HDRS;
    if (wf_hook_is_healthy(backend)) {
        /* An avoided backend is not selected, but it serves every fetch that reaches it. */
        return is_connecting || atomic_load(&backend->control) != WATCHFIRE_CONTROL_AVOIDED;
    }
    return is_connecting && VTIM_real() < atomic_load(&backend->changed) + SELECTION_GRACE_S;
}

static int hook_gethdrs(VRT_CTX, VCL_BACKEND director) {
    struct wf_backend *backend = backend_of(director);
    uint64_t sent_bytes = ctx->bo->acct.bereq_hdrbytes;
    uint64_t began_ns = watchfire_now_ns();
    int result = backend->own_methods->gethdrs(ctx, director);
    bool has_failed = result != 0 || wf_is_reported_status(ctx->bo->beresp->status);
    if (!has_failed) {
        watchfire_record_success(&backend->outcomes);
    } else if (VRT_Healthy(ctx, director, NULL)) {
        wf_report(&backend->vcl->reports, backend, ctx->bo->acct.bereq_hdrbytes == sent_bytes);
    } else {
        /* Varnish does not contact a sick backend, so such a try has no outcome. */
        return result;
    }
    /* A pool observes its own members. */
    if (backend->wrappers == 0) {
        wf_record_duration(ctx, backend, (double)(watchfire_now_ns() - began_ns) / NS_PER_S, has_failed);
    }
    return result;
}

/* The order of these events and the VMOD's own differs between versions. */
static void hook_event(VCL_BACKEND director, enum vcl_event_e event) {
    struct wf_backend *backend = backend_of(director);
#if VRT_MAJOR_VERSION >= 21
    /* A switch of the probe causes this event, while the VCL's lock is held. */
    if (event == VDI_EVENT_SICK && atomic_load(&backend->health) == 1 &&
        director->vdir->admin_health != VDI_AH_SICK) {
        return;
    }
#endif
    if (!backend->details->probe || (event != VCL_EVENT_WARM && event != VCL_EVENT_COLD)) {
        backend->own_methods->event(director, event);
        return;
    }
    AZ(pthread_mutex_lock(&backend->vcl->lock));
    backend->is_warm = event == VCL_EVENT_WARM;
    if (backend->is_warm) {
        VRT_VSC_Reveal(backend->details->vsc_seg);
        wf_hook_apply(backend);
    } else {
        wf_probe_switch(backend, false);
        set_resuming(backend, false);
        atomic_store(&backend->health, WF_OWN_HEALTH);
        VRT_VSC_Hide(backend->details->vsc_seg);
    }
    AZ(pthread_mutex_unlock(&backend->vcl->lock));
}

static void hook_list(VRT_CTX, VCL_BACKEND director, struct vsb *out, int details, int json) {
    wf_status_list_attached(ctx, backend_of(director), out, details, json);
}

void wf_hook_install(struct wf_backend *backend) {
    backend->own_methods = backend->director->vdir->methods;
    backend->methods = *backend->own_methods;
    backend->methods.healthy = hook_healthy;
    backend->methods.gethdrs = hook_gethdrs;
    backend->methods.event = hook_event;
    backend->methods.list = hook_list;
    if (backend->details->probe) {
        backend->director->vdir->methods = &backend->methods;
    } else {
        /* `.via` rejects a backend with other methods, so they are replaced at the first verdict. */
        backend->is_warm = true;
    }
}
