/* Tests a client and its pools from C. The argument is an empty directory. */

#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>
#include <watchfire.h>

#define CHECK(condition) ((condition) ? (void)0 : (fprintf(stderr, "line %d: %s\n", __LINE__, #condition), _exit(1)))
#define LIST(...) ((const char *[]){__VA_ARGS__, NULL})

_Static_assert(sizeof(watchfire_tried) == 128 && sizeof(watchfire_picked) == 136 && sizeof(watchfire_named) == 400, "the library's sizes");

static void test_missing_table(void) {
    watchfire_server server = {0};
    watchfire_cursor cursor = {0};
    watchfire_answer answer;
    char name[WATCHFIRE_NAME_BYTES];
    size_t length;
    uint64_t value = 1;

    CHECK(watchfire_lookup(NULL, "a", 1, 0, &answer) == WATCHFIRE_NOT_IN_TABLE && !answer.fresh);
    CHECK(watchfire_lookup_hashed(NULL, 0, "a", 1, 0, NULL) == WATCHFIRE_NOT_IN_TABLE);
    CHECK(watchfire_pop_state(NULL, &value) == WATCHFIRE_NORMAL && value == 0);
    CHECK(watchfire_fresh(NULL, 0, &value) == 0 && value == UINT64_MAX);
    CHECK(watchfire_next(NULL, &cursor, 0, name, &length, &answer) == 0);
    CHECK(watchfire_node_name(NULL, 1, name) == 0);
    CHECK(watchfire_refresh(NULL) == 0);
    watchfire_host_index *index = watchfire_host_index_new();
    server.address = (watchfire_name){"192.0.2.1:80", 12};
    CHECK(watchfire_host_index_find(index, NULL, &server, 1, 0, name) == 0);
    watchfire_host_index_free(index);
}

static void test_picks(watchfire_test_agent *agent, const watchfire_client *client) {
    watchfire_error error;
    watchfire_tried tried = {0}, ordered = {0};
    watchfire_picked server;
    watchfire_named named;
    watchfire_answer answer;
    uint8_t ranks[3];

    CHECK(watchfire_pool_new(client, "shop", LIST("192.0.2.1:80"), LIST("avoidd=true"), &error) == NULL);
    CHECK(strstr(error.message, "avoidd") != NULL);
    watchfire_server_pool *pool = watchfire_pool_new(
        client, "shop", LIST("192.0.2.1:80", "[2001:db8::2]:81", "192.0.2.3:80 backup host=c.test tag=7"), NULL, &error);
    CHECK(watchfire_pool_set_servers(pool, LIST("shop.example"), NULL) == -EINVAL);
    CHECK(watchfire_test_agent_set(agent, "shop/192.0.2.1:80", "refusing") == 0);
    CHECK(watchfire_test_agent_set(agent, "shop/192.0.2.1:80", "sick") == -EINVAL);

    CHECK(watchfire_pool_ranks(pool, ranks, 3) == 3 && ranks[0] == WATCHFIRE_RANK_LAST_RESORT);
    CHECK(ranks[1] == WATCHFIRE_RANK_PREFERRED && ranks[2] == WATCHFIRE_RANK_BACKUP);
    CHECK(watchfire_pool_status(pool, 0, &answer) == WATCHFIRE_RANK_LAST_RESORT);
    CHECK(answer.verdict == WATCHFIRE_DOWN && answer.reason == WATCHFIRE_REASON_CONNECT_REFUSED);
    CHECK(watchfire_pool_status(pool, 3, NULL) == -ENOENT);
    watchfire_server_origin origin;
    CHECK(!watchfire_pool_origin(pool, 0, &origin) && origin.name[4] == '/' && !origin.is_avoided && origin.share_percent == 100);
    CHECK(watchfire_pool_origin(pool, 3, &origin) == -ENOENT);
    CHECK(watchfire_pool_health(pool) == WATCHFIRE_HEALTH_HEALTHY && watchfire_pool_admit(pool, 1));

    CHECK(watchfire_pool_pick(pool, &tried, &server) && server.index == 1);
    CHECK(server.address_length == sizeof(struct sockaddr_in6) && server.address.ss_family == AF_INET6);
    CHECK(!watchfire_pool_record(pool, &tried, 103) && watchfire_pool_record(pool, &tried, 503));
    CHECK(watchfire_pool_pick(pool, &tried, &server) && server.index == 2);
    CHECK(!watchfire_pool_can_retry(pool, &tried, 404));
    CHECK(watchfire_pool_peek(pool, &tried, WATCHFIRE_TRY_CLOSED, &named) && named.picked.index == 0 && !named.host[0]);
    CHECK(watchfire_pool_record_after(pool, &tried, WATCHFIRE_TRY_CLOSED, 5));
    CHECK(watchfire_pool_pick(pool, &tried, &server) && server.index == 0);
    CHECK(!watchfire_pool_pick(pool, &tried, &server));
    CHECK(watchfire_pool_pick_in_order(pool, &ordered, (uint32_t[]){0, 2}, 2, &server) && server.index == 2);
    CHECK(watchfire_pool_pick_named(pool, &ordered, NULL, 0, &named) && named.picked.index == 1);
    CHECK(watchfire_pool_pick_named(pool, &(watchfire_tried){0}, (uint32_t[]){2}, 1, &named));
    CHECK(!watchfire_pool_set_servers(pool, NULL, NULL) && named.tag == 7 && !strcmp(named.host, "c.test"));
    watchfire_pool_free(pool);
}

/* Each of many workers sees one error. Together, they report a failing server instead of isolated errors. */
static void test_workers(watchfire_test_agent *agent, const char *table, const char *directory) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    char option[200], first[400] = {0}, report[400] = {0};
    int reports = socket(AF_UNIX, SOCK_DGRAM, 0), count = 0;

    snprintf(address.sun_path, sizeof address.sun_path, "%s/own.sock", directory);
    snprintf(option, sizeof option, "reports=%s", address.sun_path);
    CHECK(bind(reports, (struct sockaddr *)&address, sizeof address) == 0);
    CHECK(watchfire_test_agent_set(agent, "api/192.0.2.1:80", "up") == 0);
    watchfire_client *client = watchfire_client_open("edge", LIST(table, option), NULL);
    watchfire_server_pool *pool = watchfire_pool_new(client, "api", LIST("192.0.2.1:80"), NULL, NULL);
    watchfire_client_close(client);

    for (int worker = 0; worker < 24; worker++) {
        int status;

        if (fork() == 0) {
            watchfire_tried tried = {0};
            watchfire_picked server;

            CHECK(watchfire_pool_pick(pool, &tried, &server));
            watchfire_pool_record(pool, &tried, 503);
            _exit(0);
        }
        CHECK(wait(&status) > 0 && status == 0);
        if (recv(reports, count == 0 ? first : report, sizeof report - 1, MSG_DONTWAIT) > 0) {
            count++;
        }
    }
    CHECK(count >= 2 && strstr(first, "isolated") != NULL && strstr(report, "isolated") == NULL);
    watchfire_pool_free(pool);
}

int main(int argc, char **argv) {
    watchfire_error error;
    char table[200];

    CHECK(argc == 2);
    test_missing_table();
    CHECK(watchfire_client_open("edge", LIST("tabel=x"), &error) == NULL && strstr(error.message, "table=PATH"));
    watchfire_test_agent *agent = watchfire_test_agent_start(argv[1], &error);
    CHECK(agent != NULL);
    snprintf(table, sizeof table, "table=%s/table", argv[1]);
    watchfire_client *client = watchfire_client_open("edge", LIST(table, "reports=off"), &error);
    CHECK(client != NULL);
    test_picks(agent, client);
    watchfire_client_tick(client);
    CHECK(watchfire_client_problem(client, &error) == 0);
    watchfire_client_close(client);
    test_workers(agent, table, argv[1]);
    watchfire_test_agent_free(agent);
    return 0;
}
