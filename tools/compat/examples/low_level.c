#include <stdio.h>
#include <string.h>
#include <watchfire.h>

static void log_attempt(void *context, const char *error) {
    (void)context;
    if (error) {
        fprintf(stderr, "%s\n", error);
    }
}

int main(int argc, char **argv) {
    watchfire_lazy *lazy = watchfire_lazy_new("/run/watchfire/table", log_attempt, NULL);

    uint64_t now_ns = watchfire_now_ns();
    /* If the result is NULL, every lookup returns WATCHFIRE_USE. */
    const watchfire_table *table = watchfire_lazy_table(lazy, now_ns);
    for (int i = 1; i < argc; i++) {
        int usage = watchfire_use(table, argv[i], strlen(argv[i]), now_ns, WATCHFIRE_LAST_RESORT, NULL);
        printf("%s: %s\n", argv[i],
               usage == WATCHFIRE_USE ? "use" : usage == WATCHFIRE_TRY_LAST ? "try last" : "do not use");
    }
    watchfire_lazy_free(lazy);
    return 0;
}
