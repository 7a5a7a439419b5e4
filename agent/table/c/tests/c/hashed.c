/* Usage: hashed TABLE NAME
 * Prints the hash of the empty name, then the verdict that watchfire_lookup_hashed returns
 * for NAME with its own hash and with two wrong ones. */
#include "watchfire.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

int main(int argc, char **argv) {
    watchfire_table *table;
    if (argc != 3 || watchfire_open(argv[1], &table, NULL, 0) != 0) return 2;
    const char *name = argv[2];
    const size_t length = strlen(name);
    const uint64_t hashes[] = {watchfire_hash(name, length), 0, UINT64_MAX};
    printf("%016" PRIx64, watchfire_hash(NULL, 0));
    for (size_t i = 0; i < sizeof hashes / sizeof hashes[0]; i++) {
        printf(" %d", watchfire_lookup_hashed(table, hashes[i], name, length, 2000, NULL));
    }
    watchfire_close(table);
    return 0;
}
