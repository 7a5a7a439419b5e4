/* The wrapped and attached backends of a VCL. */
#include <search.h>
#include <stdio.h>

#include "vmod_watchfire.h"

#include <vtcp.h>

static int compare_pointers(const void *one, const void *other) {
    return ((uintptr_t)one > (uintptr_t)other) - ((uintptr_t)one < (uintptr_t)other);
}

/* A key without a table matches every entry of its director. */
static int compare_backends(const void *left, const void *right) {
    const struct wf_backend *one = left, *other = right;
    if (one->director != other->director || !one->table || !other->table) {
        return compare_pointers(one->director, other->director);
    }
    if (one->table != other->table) {
        return compare_pointers(one->table, other->table);
    }
    return strcmp(one->explicit_origin ? one->explicit_origin : "",
                  other->explicit_origin ? other->explicit_origin : "");
}

static struct wf_backend *find(const struct wf_vcl *vcl, const struct wf_backend *key) {
    struct wf_backend *const *node = tfind(key, &vcl->backend_index, compare_backends);
    return node ? *node : NULL;
}

struct wf_backend *wf_backend_find(const struct wf_vcl *vcl, VCL_BACKEND director) {
    return find(vcl, &(struct wf_backend){.director = director});
}

struct wf_backend *wf_backend_find_or_add(struct wf_vcl *vcl, VCL_BACKEND director,
                                          struct wf_table *table, const char *origin) {
    struct wf_backend key = {
        .director = director, .table = table, .explicit_origin = TRUST_ME(origin)};
    struct wf_backend *backend = find(vcl, &key);
    if (backend) {
        return backend;
    }
    backend = malloc(sizeof *backend);
    AN(backend);
    *backend = (struct wf_backend){
        .vcl = vcl, .director = director, .table = table, .health = WF_OWN_HEALTH};
    CAST_OBJ_NOTNULL(backend->details, director->priv, BACKEND_MAGIC);
    REPLACE(backend->explicit_origin, origin);
    wf_backend_select_address(backend, false);
    AN(tsearch(backend, &vcl->backend_index, compare_backends));
    VTAILQ_INSERT_TAIL(&vcl->backends, backend, list);
    return backend;
}

void wf_backend_select_address(struct wf_backend *backend, bool prefers_ipv6) {
    const struct vrt_endpoint *endpoint = backend->details->endpoint;
    bool is_ipv6 = !endpoint->ipv4 || (prefers_ipv6 && endpoint->ipv6);
    VCL_IP ip = is_ipv6 ? endpoint->ipv6 : endpoint->ipv4;
    if (endpoint->uds_path || !ip) {
        return;
    }
    char host[INET6_ADDRSTRLEN], port[sizeof "65535"];
    VTCP_name(ip, host, sizeof host, port, sizeof port);
    snprintf(backend->address, ADDRESS_BYTES, strchr(host, ':') ? "[%s]:%s" : "%s:%s", host, port);
}

static watchfire_name name_of(const char *text) {
    return (watchfire_name){text, text ? strlen(text) : 0};
}

watchfire_server wf_backend_describe(const struct wf_backend *backend) {
    return (watchfire_server){
        .name = name_of(backend->director->vcl_name),
        .address = name_of(backend->address),
        .origin = name_of(backend->explicit_origin),
    };
}

/* Each container is a union of groups, so it can only be empty if its groups are. */
void wf_backend_join(struct wf_backend *backend, const void *container) {
    backend->group = (backend->group ^ (uintptr_t)container) * UINT64_C(0x9e3779b97f4a7c15);
}

static void free_backend(void *node) {
    struct wf_backend *backend = node;
    /* Varnish unloads the VMOD before it destroys the declared backends. */
    if (backend->own_methods) {
        backend->director->vdir->methods = backend->own_methods;
    }
    free(backend->explicit_origin);
    free(backend);
}

void wf_backends_free(struct wf_vcl *vcl) {
    tdestroy(vcl->backend_index, free_backend);
}
