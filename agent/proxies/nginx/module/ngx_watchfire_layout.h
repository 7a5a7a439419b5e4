/* Detects an nginx whose structures differ from the headers that the module was compiled with.
 * ngx_watchfire_upstream.h includes this file.
 *
 * nginx only compares version numbers, which forks share although they add fields. A build ID would
 * also reject a compatible security update, so the module tests the structures themselves.
 */

#define SAMPLE_POOL_BYTES 8192
/* The zeroed space after each sample, for the fields that a fork appends. */
#define SAMPLE_SPARE_BYTES 1024

typedef PROTOCOL(upstream_server_t) server_t;

static ngx_flag_t
is_in_first_block(const ngx_pool_t *pool, const void *object, size_t size)
{
    return (uintptr_t) object >= (uintptr_t) pool
           && (uintptr_t) object <= (uintptr_t) pool->d.last - size;
}

static ngx_flag_t
describes(const peer_t *peer, const server_t *server, const ngx_addr_t *address)
{
    return peer->sockaddr == address->sockaddr && peer->socklen == address->socklen
           && peer->name.data == address->name.data && peer->server.data == server->name.data
           && peer->weight == (ngx_int_t) server->weight && peer->max_conns == server->max_conns
           && peer->max_fails == server->max_fails && peer->fail_timeout == server->fail_timeout
           && peer->down == server->down;
}

/* Lets nginx build a list of two peers in cf->pool, and returns whether each field has its place. */
static ngx_flag_t
builds_expected_peers(ngx_conf_t *cf)
{
    struct sockaddr_in sockaddr = {.sin_family = AF_INET};
    ngx_addr_t address = {(struct sockaddr *) &sockaddr, sizeof(sockaddr), ngx_string("0.0.0.0:0")};
    ngx_addr_t addresses[] = {address, address};
    server_t server = {.name = ngx_string("sample"), .addrs = addresses, .naddrs = 2, .weight = 3,
                       .max_conns = 5, .max_fails = 7, .fail_timeout = 11, .down = 1};
    ngx_array_t servers = {.elts = &server, .nelts = 1, .size = sizeof(server)};
    upstream_conf_t *conf = ngx_pcalloc(cf->pool, sizeof(upstream_conf_t) + SAMPLE_SPARE_BYTES);

    if (conf == NULL) {
        return 0;
    }
    conf->servers = &servers;
    if (PROTOCOL(upstream_init_round_robin)(cf, conf) != NGX_OK) {
        return 0;
    }
    const peers_t *peers = conf->peer.data;

    if (!is_in_first_block(cf->pool, peers, sizeof(peers_t)) || peers->number != 2
        || peers->total_weight != 2 * server.weight || peers->name != &conf->host
        || peers->next != NULL || !is_in_first_block(cf->pool, peers->peer, 2 * sizeof(peer_t)))
    {
        return 0;
    }
    const peer_t *first = peers->peer, *second = first + 1;

    return first->next == second && second->next == NULL && describes(first, &server, &address)
           && describes(second, &server, &address);
}

/* Returns NGX_OK if the running nginx has the module's layout of upstreams, NGX_DECLINED if it has
 * another, and NGX_ERROR if memory is exhausted. */
static ngx_int_t
verify_layout(ngx_conf_t *cf, const ngx_array_t *upstreams)
{
    upstream_conf_t *const *confs = upstreams->elts;

    for (ngx_uint_t i = 0; i < upstreams->nelts; i++) {
        if (confs[i]->servers == NULL) {
            continue;
        }
        /* nginx could not even read the sample of a server. */
        if (confs[i]->servers->size != sizeof(server_t)) {
            return NGX_DECLINED;
        }
        ngx_conf_t sample = *cf;

        sample.pool = ngx_create_pool(SAMPLE_POOL_BYTES, cf->log);
        if (sample.pool == NULL) {
            return NGX_ERROR;
        }
        ngx_flag_t is_expected = builds_expected_peers(&sample);

        ngx_destroy_pool(sample.pool);
        return is_expected ? NGX_OK : NGX_DECLINED;
    }
    return NGX_OK;
}
