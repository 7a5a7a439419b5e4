/* Finds the backends that a VCL declares, and the standard directors that contain them. */
#include <fnmatch.h>

#include "vmod_watchfire.h"

#if WF_CAN_HOOK

#if VRT_MAJOR_VERSION >= 21
#define DIRECTORS directors_list
#else
#define DIRECTORS list
#endif

/* Protects the list of directors, which other VMODs can change at any time. */
extern struct lock vcl_mtx;

static bool is_declared_backend(const struct vcldir *entry) {
    return (entry->flags & VDIR_FLG_NOREFCNT) && strcmp(entry->methods->type, "backend") == 0;
}

static bool is_standard_director(const struct vcldir *entry) {
    return fnmatch("@(round-robin|fallback|random|hash|shard)", entry->methods->type, FNM_EXTMATCH) == 0;
}

/* Varnish lists a VCL only after it has been loaded, so a temporary director leads to the others. */
struct vcldir *wf_directors_first(VRT_CTX) {
    static const struct vdi_methods methods = {.magic = VDI_METHODS_MAGIC, .type = "marker"};
    VTAILQ_HEAD(head, vcldir);
    VCL_BACKEND marker = VRT_AddDirector(ctx, &methods, NULL, "watchfire");
    AN(marker);
    struct vcldir *first = NULL;
    Lck_Lock(&vcl_mtx);
    for (struct vcldir *entry = marker->vdir; entry; entry = VTAILQ_PREV(entry, head, DIRECTORS)) {
        first = is_declared_backend(entry) ? entry : first;
    }
    Lck_Unlock(&vcl_mtx);
    VRT_DelDirector(&marker);
    return first;
}

/* Returns the next entry that lives as long as the VCL. */
static struct vcldir *find_next(struct vcldir *entry) {
    Lck_Lock(&vcl_mtx);
    do {
        entry = VTAILQ_NEXT(entry, DIRECTORS);
    } while (entry && !is_declared_backend(entry) && !is_standard_director(entry));
    Lck_Unlock(&vcl_mtx);
    return entry;
}

static void attach_backend(struct wf_vcl *vcl, VCL_BACKEND director) {
    struct wf_backend *backend = wf_backend_find(vcl, director);
    if (!backend) {
        backend = wf_backend_find_or_add(vcl, director, vcl->attached_table, NULL);
        wf_backend_select_address(backend, cache_param->prefer_ipv6);
    }
    /* Without a probe to replace, a pool must stay able to use a Down backend in panic mode. */
    if (backend->details->probe || backend->wrappers == 0) {
        wf_hook_install(backend);
    }
}

void wf_directors_attach(VRT_CTX, struct wf_vcl *vcl) {
    /* The declared backends precede all directors. */
    for (struct vcldir *entry = vcl->first_director; entry; entry = find_next(entry)) {
        if (!is_declared_backend(entry)) {
            /* The director queries each member, because the hooks now report them as sick. */
            wf_listed_director = entry->dir;
            (void)VRT_Healthy(ctx, entry->dir, NULL);
            wf_listed_director = NULL;
        } else if (!vcl->except || fnmatch(vcl->except, entry->dir->vcl_name, FNM_EXTMATCH) != 0) {
            attach_backend(vcl, entry->dir);
        }
    }
    vcl->first_director = NULL;
}

#else

struct vcldir *wf_directors_first(VRT_CTX) {
    wf_log("VCL %s: " UNTESTED_NOTICE, VCL_Name(ctx->vcl));
    return NULL;
}

void wf_directors_attach(VRT_CTX, struct wf_vcl *vcl) {
    (void)ctx;
    (void)vcl;
}

#endif
