/* Ranks pools in the table of rule.txt, argv[1], which also has "refusing", "avoided" and "pathless". */
#include "watchfire.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FRESH_NS 2000
#define STALE_NS (UINT64_C(1) << 60)
#define SERVERS_MAX 8

static watchfire_table *table;
static watchfire_server servers[SERVERS_MAX];
static watchfire_member members[SERVERS_MAX];
static size_t count;

/* Sets the pool. Each word is an origin, which may follow '+' for a backup, '!' for a failing server,
 * '~' for a withheld one or '-' for one that is out of service. */
static void set_pool(const char *words) {
    for (count = 0; *words; count++) {
        members[count] = (watchfire_member){.weight = 1, .is_backup = *words == '+'};
        members[count].state = *words == '!'   ? WATCHFIRE_FAILING
                               : *words == '~' ? WATCHFIRE_WITHHELD
                               : *words == '-' ? WATCHFIRE_OUT_OF_SERVICE
                                               : WATCHFIRE_IN_SERVICE;
        words += strspn(words, "+!~-");
        servers[count] = (watchfire_server){.origin = {words, strcspn(words, " ")}};
        words += servers[count].origin.length;
        words += *words == ' ';
    }
}

/* `expected` has a letter for each rank: Preferred, try last, Backup, backup try last, resort or unused. */
static watchfire_evaluation expect(watchfire_ranking ranking, uint64_t now_ns, const char *expected) {
    char ranks[SERVERS_MAX + 1] = "";
    watchfire_evaluation result = watchfire_rank(&ranking, table, servers, members, count, now_ns);
    for (size_t i = 0; i < count; i++) {
        ranks[i] = "PpBbru"[members[i].rank];
    }
    if (strcmp(ranks, expected) != 0) {
        printf("expected %s, but got %s\n", expected, ranks);
        exit(1);
    }
    return result;
}

static const watchfire_rule RULE = {.at_least = 1, .when_stale = WATCHFIRE_LAST_RESORT};
static const watchfire_paths NO_MEMORY = {NULL, 0};

static watchfire_evaluation expect_with_all_rules(const char *pool, const char *expected) {
    set_pool(pool);
    return expect((watchfire_ranking){.rule = RULE, .paths = &NO_MEMORY, .avoids = 1}, FRESH_NS, expected);
}

static void the_rules_apply_in_their_order(void) {
    watchfire_evaluation result = expect_with_all_rules("up absent degraded +up +degraded refusing down", "PPpBbru");
    assert(result.matched == 6 && !result.is_in_panic && !result.is_temporary && !result.awaits_failure);
    assert(expect_with_all_rules("down refusing draining", "PPu").is_in_panic);
    assert(expect_with_all_rules("avoided up", "pP").is_temporary);
    expect_with_all_rules("avoided +up +avoided", "PBB");
    expect_with_all_rules("pathless up up +pathless +up", "pPPBB");
    /* Avoidance counts the server that the rule for the missing path has kept. */
    expect_with_all_rules("pathless avoided", "Pp");
    expect_with_all_rules("", "");
}

static void the_state_in_the_proxy_decides_what_a_server_counts_for(void) {
    expect_with_all_rules("down !up", "uP");
    expect_with_all_rules("down ~up", "uu");
    expect_with_all_rules("down -up -down", "PPu");
    expect_with_all_rules("avoided up !up", "PPP");
    expect_with_all_rules("avoided up ~up", "PPu");
    expect_with_all_rules("avoided up -up", "PPP");
    expect_with_all_rules("pathless up !up", "PPP");
}

static void a_proxy_selects_its_rules(void) {
    set_pool("avoided pathless up refusing");
    expect((watchfire_ranking){.rule = {0}}, FRESH_NS, "PpPu");
    set_pool("up refusing");
    expect((watchfire_ranking){.has_own_panic_mode = 1}, FRESH_NS, "Pr");
    servers[1] = servers[0];
    expect((watchfire_ranking){.has_own_panic_mode = 1}, FRESH_NS, "Pr");
    members[1].is_looked_up = 0;
    expect((watchfire_ranking){.has_own_panic_mode = 1}, FRESH_NS, "PP");
}

static void a_failed_try_ends_only_the_verdicts_of_a_stale_table(void) {
    set_pool("up down");
    assert(expect((watchfire_ranking){.rule = RULE}, STALE_NS, "Pp").awaits_failure);
    set_pool("up down");
    expect((watchfire_ranking){.rule = RULE, .has_failed_try = 1}, STALE_NS, "PP");
    set_pool("up down");
    expect((watchfire_ranking){.rule = RULE, .has_failed_try = 1}, FRESH_NS, "Pu");
    set_pool("up down");
    expect((watchfire_ranking){.rule.when_stale = WATCHFIRE_STATIC, .has_failed_try = 1}, STALE_NS, "Pu");
}

static void each_rule_has_its_own_call(void) {
    const uint32_t weights[] = {1, 1, 0};
    watchfire_avoidance avoidance = {{0}};
    uint8_t usages[3];
    set_pool("pathless avoided refusing");
    watchfire_route(table, servers, 3, FRESH_NS, &RULE, usages);
    assert(memcmp(usages, "\1\2\0", 3) == 0);
    watchfire_keep_without_path(&NO_MEMORY, table, servers, weights, 3, 0, FRESH_NS, usages);
    assert(watchfire_avoid(&avoidance, table, servers, 3, 0, FRESH_NS, &RULE, usages));
    assert(memcmp(usages, "\2\2\0", 3) == 0);
    watchfire_avoid_weighted(&avoidance, table, servers, weights, 3, 0, FRESH_NS, &RULE, usages);
    assert(memcmp(usages, "\2\1\0", 3) == 0);
    assert(watchfire_is_last_resort(table, &servers[2], FRESH_NS, 1));
}

int main(int argc, char **argv) {
    if (argc != 2 || watchfire_open(argv[1], &table, NULL, 0) != 0) return 2;
    the_rules_apply_in_their_order();
    the_state_in_the_proxy_decides_what_a_server_counts_for();
    a_proxy_selects_its_rules();
    a_failed_try_ends_only_the_verdicts_of_a_stale_table();
    each_rule_has_its_own_call();
    watchfire_close(table);
    return 0;
}
