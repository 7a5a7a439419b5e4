/* Prints the nanoseconds of a pick and a recorded success, for select.rs.
 *
 * usage: select CLIENT_OPTION SERVER...
 */

#include <stdio.h>
#include <time.h>

#include <watchfire.h>

#define REQUESTS 1000000

int main(int argc, const char **argv) {
    if (argc < 3) {
        return 2;
    }
    const watchfire_client *client = watchfire_client_open("bench", (const char *[]){argv[1], NULL}, NULL);
    const watchfire_server_pool *pool = watchfire_pool_new(client, "shop", &argv[2], NULL, NULL);
    struct timespec began, ended;

    clock_gettime(CLOCK_MONOTONIC, &began);
    for (int request = 0; request < REQUESTS; request++) {
        watchfire_tried tried = {0};
        watchfire_picked server;

        if (!watchfire_pool_pick(pool, &tried, &server)) {
            return 1;
        }
        watchfire_pool_record(pool, &tried, 200);
    }
    clock_gettime(CLOCK_MONOTONIC, &ended);
    printf("%f", ((double)(ended.tv_sec - began.tv_sec) * 1e9 + (double)(ended.tv_nsec - began.tv_nsec)) / REQUESTS);
    return 0;
}
