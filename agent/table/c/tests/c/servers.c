/* Matches servers against the table argv[1], in which "p/s" is Down. */
#include "watchfire.h"

#include <assert.h>
#include <string.h>

#define NAME(text) {text, sizeof(text) - 1}
#define NONE {NULL, 0}

int main(int argc, char **argv) {
    const watchfire_server servers[] = {
        {NAME("p"), NAME("s"), NAME("192.0.2.1:80"), NONE},
        {NAME("p"), NAME("typo"), NAME("192.0.2.2:80"), NONE},
        {NONE, NONE, NONE, NAME("p/s")},
    };
    const watchfire_rule rule = {0, 0, WATCHFIRE_STATIC, 0};
    watchfire_table *table;
    watchfire_answer answer;
    char name[WATCHFIRE_NAME_BYTES];
    uint8_t usages[3];
    uint64_t now = watchfire_now_ns();
    if (argc != 2 || watchfire_open(argv[1], &table, NULL, 0) != 0) return 2;

    int length = watchfire_match(table, &servers[0], now, name, &answer);
    assert(length == 3 && memcmp(name, "p/s", 3) == 0);
    assert(answer.verdict == WATCHFIRE_DOWN);
    length = watchfire_match(table, &servers[1], now, name, &answer);
    assert(length == 0 && answer.verdict == WATCHFIRE_NOT_IN_TABLE && answer.fresh);
    length = watchfire_match(NULL, &servers[0], now, name, NULL);
    assert(length == 0);

    int panic = watchfire_route(table, servers, 3, now, &rule, usages);
    assert(!panic && memcmp(usages, "\0\2\0", 3) == 0);
    panic = watchfire_route(NULL, servers, 3, now, &rule, usages);
    assert(!panic && memcmp(usages, "\2\2\2", 3) == 0);

    uint64_t version = watchfire_version(table, now), none = watchfire_version(NULL, now);
    assert(version != 0 && none == 0);

    watchfire_tracker *tracker = watchfire_tracker_new();
    watchfire_tracker_watch(tracker, usages, servers, 3);
    int without_table = watchfire_tracker_poll(tracker, NULL, now, NULL);
    int first = watchfire_tracker_poll(tracker, table, now, NULL);
    int second = watchfire_tracker_poll(tracker, table, now, NULL);
    assert(without_table == WATCHFIRE_NO_CHANGE && first == WATCHFIRE_ALL_CHANGED);
    assert(second == WATCHFIRE_NO_CHANGE);
    watchfire_tracker_free(tracker);
    watchfire_close(table);
    return 0;
}
