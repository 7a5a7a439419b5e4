/* watchfire.h: the C API of Watchfire, the origin health checker.
 *
 * The Watchfire agent on this server maintains a table in shared memory that
 * maps each origin name to a health verdict. A proxy needs five calls, which
 * come first in this file. The rest is the low level.
 *
 *   const char *options[] = {"check.kind=https", "check.path=/health", NULL};
 *   watchfire_client *client = watchfire_client_open("edge", NULL, &error);
 *   watchfire_server_pool *pool = watchfire_pool_new(client, "shop", servers, options, &error);
 *
 *   watchfire_tried tried = {0};                      for each request
 *   watchfire_pool_pick(pool, &tried, &server);       for each try
 *   watchfire_pool_record(pool, &tried, 503);
 *
 *   watchfire_client_tick(client);                    once a second
 */
#ifndef WATCHFIRE_H
#define WATCHFIRE_H

#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Threads. Any number of threads may use a client and its pools at once, but none
 * may use a handle while it is freed. Picks and records never wait for a lock, and
 * do not allocate after a thread's first call. They make a system call only to
 * report a failure, or to follow the table to a new file.
 *
 * fork. Open the client before you fork the workers, so that they count their tries
 * together and send one heartbeat. No other thread may be inside one of these
 * calls during the fork. A pool can be created before or after it. Each worker has
 * its own list of servers, and must tick the client. If a reload opens a client while
 * the process still has one with the same name and options, the history continues.
 *
 * Lifetimes. The library copies every string. A pool keeps its client alive, so
 * they can be freed in any order. A watchfire_tried and a picked server are plain
 * values, which stay valid if the pool's servers are replaced.
 *
 * Lists. A list of servers or of options is an array of strings that ends with
 * NULL, like argv. A list that is NULL is empty. An unknown option is an error. */
typedef struct watchfire_client watchfire_client;
typedef struct watchfire_server_pool watchfire_server_pool;

/* The cause of a failure and its remedy. Every function accepts NULL for it. */
typedef struct watchfire_error {
    char message[512];
} watchfire_error;

/* The servers that one request has tried. Start each request with zeros. */
typedef struct watchfire_tried {
    uint64_t opaque[16];
} watchfire_tried;

/* The server of one try. */
typedef struct watchfire_picked {
    struct sockaddr_storage address;
    socklen_t address_length;
    uint32_t index; /* its position in the list that the pool had at the pick */
} watchfire_picked;

/* The same, with the server's tag and its host name, which is empty if it has none. */
typedef struct watchfire_named {
    watchfire_picked picked;
    uint64_t tag;
    char host[256];
} watchfire_named;

/* The outcomes of a try, other than an HTTP status. */
#define WATCHFIRE_TRY_CANCELLED 0      /* it says nothing about the server */
#define WATCHFIRE_TRY_SUCCEEDED 1      /* a response in another protocol */
#define WATCHFIRE_TRY_CONNECT_FAILED 2 /* also a failed TLS handshake */
#define WATCHFIRE_TRY_CLOSED 3         /* a new connection ended without a response */
#define WATCHFIRE_TRY_NO_RESPONSE 4    /* the response timed out or is invalid */
/* A kept-alive connection ended without a response. The server can be picked again. */
#define WATCHFIRE_TRY_STALE_CONNECTION 5

/* The ranks of a server, best first. */
#define WATCHFIRE_RANK_PREFERRED 0
#define WATCHFIRE_RANK_TRY_LAST 1 /* avoided, degraded or failing */
#define WATCHFIRE_RANK_BACKUP 2
#define WATCHFIRE_RANK_BACKUP_TRY_LAST 3
#define WATCHFIRE_RANK_LAST_RESORT 4 /* refuses or closes connections, and may have restarted */
#define WATCHFIRE_RANK_UNUSED 5

/* Opens a client, or returns NULL. The agent need not be running, and every server
 * is used until it is. `watchfire status` and `doctor` show name. The options are:
 *
 *   table=PATH           default /run/watchfire/table
 *   reports=PATH or off  default /run/watchfire/reports.sock
 *   max_servers=NUMBER   the servers whose tries are remembered; default 100000 */
watchfire_client *watchfire_client_open(const char *name, const char *const *options,
                                        watchfire_error *error);

/* Creates a pool, or returns NULL. Each server has the form
 * "192.0.2.10:80 weight=2 backup name=web1 host=shop.example tag=7", of which only the
 * address is required. Its verdict is that of the origin NAME/ADDRESS. The options are:
 *
 *   check.KEY=VALUE       a key of the check that the agent runs for each server. The
 *                         keys are those of an origins file, and a dot selects an
 *                         element: check.headers.Accept=text/html, check.alpn.1=h2.
 *                         Certificates and keys are PEM text. Without a check, the
 *                         operator defines the origins, and host is announced.
 *   tenant=NAME           the customer whose quotas apply to the check
 *   require_up=BOOLEAN    only servers that are Up are ever used; default false.
 *                         Enable it if the check selects a role.
 *   at_least=NUMBER       fewer usable servers start panic mode; default 1
 *   share_percent=NUMBER  so does a smaller share of them; default 0
 *   when_stale=POLICY     last_resort (default), static or open
 *   avoid=true or false   default true
 *   statuses=LIST         the statuses that are failures; default 403,500,502-504
 *   return_down=BOOLEAN   Down servers return while the others are strained; default
 *                         false. Enable it unless a check selects a role.
 *   slow_start=DURATION   the time in which a returning server reaches its share,
 *                         such as 30s; default 0
 *   tries=NUMBER          the tries of a request, in any pools; default and at most 15
 *   try_timeout_ms=NUMBER the proxy's timeout for a response header, if below 2500 */
watchfire_server_pool *watchfire_pool_new(const watchfire_client *client, const char *name,
                                          const char *const *servers,
                                          const char *const *options, watchfire_error *error);

/* Writes the server of the request's next try to *server, and returns 1. It is an
 * untried one with the best rank, chosen by weighted round robin. Returns 0 if none
 * is left, or after the pool's tries. Then pass on the last response, if any.
 * After WATCHFIRE_TRY_NO_RESPONSE, it skips the servers that are strained. */
int watchfire_pool_pick(const watchfire_server_pool *pool, watchfire_tried *tried,
                        watchfire_picked *server);

/* Records the outcome of the request's last try, which is an HTTP status or a
 * WATCHFIRE_TRY_ value. Call it as soon as the response header has arrived. Further
 * calls for the same try have no effect, and neither has an interim status, such
 * as 103. Returns 1 if the call has recorded a failure, and otherwise 0. */
int watchfire_pool_record(const watchfire_server_pool *pool, watchfire_tried *tried,
                          int outcome);

/* Opens the table if necessary, notices that it is stale, and sends a heartbeat
 * and the changed pools. Call it once a second. It never waits for the agent or
 * for a lock. */
void watchfire_client_tick(const watchfire_client *client);

/* Starts a thread that ticks the client until it and its pools are freed. Call it
 * after any fork. Returns 0 or a negative errno. */
int watchfire_client_tick_in_background(const watchfire_client *client);

/* Returns 1 and fills *problem if the proxy gets no verdicts, if the agent gets no
 * reports, or if some servers match no origin. Otherwise, returns 0. */
int watchfire_client_problem(const watchfire_client *client, watchfire_error *problem);

/* Replaces a pool's servers. Those that keep their address keep their history.
 * Returns 0, or returns -EINVAL and leaves the pool unchanged. */
int watchfire_pool_set_servers(const watchfire_server_pool *pool, const char *const *servers,
                               watchfire_error *error);

/* Replaces a pool's servers and all its options, in the same way. If the check
 * changes, each server keeps its verdict until the new check has one. */
int watchfire_pool_update(const watchfire_server_pool *pool, const char *const *servers,
                          const char *const *options, watchfire_error *error);

/* Only the agent validates a check. Returns 1 and fills *problem if it has refused the
 * pool's check, or does not probe one of its servers. Otherwise, returns 0. The reason
 * arrives within two ticks of a change, and the pool keeps its last valid check. */
int watchfire_pool_problem(const watchfire_server_pool *pool, watchfire_error *problem);

/* The same as watchfire_pool_pick, for a proxy with its own balancing. order has
 * count indexes of servers, in the order of a consistent hash or of another
 * preference. The result is the first with the best rank. Omit a full server. */
int watchfire_pool_pick_in_order(const watchfire_server_pool *pool, watchfire_tried *tried,
                                 const uint32_t *order, size_t count, watchfire_picked *server);

/* The same, but also writes the server's host name and tag. If order is NULL, it
 * picks by round robin. */
int watchfire_pool_pick_named(const watchfire_server_pool *pool, watchfire_tried *tried,
                              const uint32_t *order, size_t count, watchfire_named *server);

/* The same as watchfire_pool_record, for a proxy that cannot record a try at once.
 * duration_ms is the time that the try took until its response header. */
int watchfire_pool_record_after(const watchfire_server_pool *pool, watchfire_tried *tried,
                                int outcome, uint32_t duration_ms);

/* Returns 1 if a further pick would find a server after the running try has ended
 * with outcome, and otherwise 0. Call it before you discard a response. */
int watchfire_pool_can_retry(const watchfire_server_pool *pool, const watchfire_tried *tried,
                             int outcome);

/* The same, but also writes such a server. The call changes nothing. To start that
 * try later, pass the server's index to watchfire_pool_pick_in_order. */
int watchfire_pool_peek(const watchfire_server_pool *pool, const watchfire_tried *tried,
                        int outcome, watchfire_named *server);

/* The states of a pool as a whole. One successful try ends the last two. */
#define WATCHFIRE_HEALTH_HEALTHY 0
#define WATCHFIRE_HEALTH_SUSPECT 1 /* every usable server is avoided or Down */
#define WATCHFIRE_HEALTH_DOWN 2    /* they are Down and keep failing, or none is left */

/* Returns a WATCHFIRE_HEALTH_ value. */
int watchfire_pool_health(const watchfire_server_pool *pool);

/* Returns 1 if a request should contact the pool. After 0, serve the stale object if
 * the cache has one, and otherwise respond with an error. A few trial requests are
 * admitted in any state. */
int watchfire_pool_admit(const watchfire_server_pool *pool, int has_stale);

typedef struct watchfire_server_origin {
    char name[256];
    int is_avoided; /* the pool uses the server anyway if it cannot spare it */
    int share_percent; /* of its usual requests; below 100 during a slow start */
} watchfire_server_origin;

/* Fills *origin for the server at index and returns 0, or returns -ENOENT if that
 * matches no origin. */
int watchfire_pool_origin(const watchfire_server_pool *pool, size_t index,
                          watchfire_server_origin *origin);

/* Writes the ranks of the first count servers, and returns the number of servers. */
size_t watchfire_pool_ranks(const watchfire_server_pool *pool, uint8_t *ranks, size_t count);

/* Returns the rank of the server at index, or -ENOENT. Unless answer is NULL, fills
 * it with the verdict and the reason of the server's origin. */
struct watchfire_answer;
int watchfire_pool_status(const watchfire_server_pool *pool, size_t index,
                          struct watchfire_answer *answer);

/* Each frees its handle, which may be NULL. The probes of a freed pool stop. */
void watchfire_pool_free(watchfire_server_pool *pool);
void watchfire_client_close(watchfire_client *client);

/* A substitute for the agent in a proxy's tests. It creates the files `table` and
 * `reports.sock` in the empty directory. Only one thread at a time may use it. */
typedef struct watchfire_test_agent watchfire_test_agent;
watchfire_test_agent *watchfire_test_agent_start(const char *directory, watchfire_error *error);

/* Sets origin to "up", "avoided", "degraded", "down", "refusing" or "draining".
 * Returns 0 or -EINVAL. */
int watchfire_test_agent_set(watchfire_test_agent *agent, const char *origin, const char *state);
void watchfire_test_agent_free(watchfire_test_agent *agent);

/* The low level looks up names in the table.
 *
 *   - Any number of threads may share one handle. When you close the handle,
 *     no other thread may be using it.
 *   - Every function accepts NULL for a table, and treats it as stale and empty.
 *   - A lookup takes no lock, allocates nothing, reads no clock and makes no
 *     system call. In two rare cases a lookup reopens the table's file: when
 *     the agent has moved to a new file, and when the table is stale (at most
 *     once per second).
 *   - The table is stale if the agent's heartbeat is overdue, for example
 *     because the agent has crashed or stopped.
 *   - now_ns is the caller's CLOCK_MONOTONIC time in nanoseconds. A cached
 *     value, read once per request or event loop iteration, is precise enough.
 *   - watchfire_use and watchfire_pool apply the verdicts and panic mode, but
 *     not avoidance. watchfire_lookup returns the raw verdict.
 *
 * Functions that can fail return a negative errno. */

/* Maximum lengths of an origin name and of a member name, in bytes. */
#define WATCHFIRE_NAME_BYTES 255
#define WATCHFIRE_NODE_NAME_BYTES 64

/* Verdicts returned by watchfire_lookup. */
#define WATCHFIRE_UNKNOWN 0      /* not measured yet, or cannot be measured */
#define WATCHFIRE_UP 1           /* healthy */
#define WATCHFIRE_DOWN 2         /* unhealthy: send no requests */
#define WATCHFIRE_DRAINING 3     /* finish open requests, send no new ones */
#define WATCHFIRE_NOT_IN_TABLE 4 /* never configured, or removed */
#define WATCHFIRE_BUSY 5         /* concurrent writes: keep the previous result */

/* Flags that qualify a verdict. */
#define WATCHFIRE_FORCED 1  /* set by an operator's override */
#define WATCHFIRE_CARRIED 2 /* from the check's previous definition */
#define WATCHFIRE_FROZEN 4  /* held by the brake or by an operator's freeze */
#define WATCHFIRE_DEGRADED 8 /* up, but matches a rule for degradation */

/* The reason of an override. A draining origin has it unless it is also Down. */
#define WATCHFIRE_REASON_OPERATOR 147

/* The reason of a Down whose connections are refused. */
#define WATCHFIRE_REASON_CONNECT_REFUSED 1

/* Results of watchfire_use and watchfire_pool. */
#define WATCHFIRE_DO_NOT_USE 0
#define WATCHFIRE_TRY_LAST 1 /* use only if no USE origin can serve the request */
#define WATCHFIRE_USE 2

/* Values of when_stale, which selects how a stale table is treated. */
#define WATCHFIRE_STATIC 0 /* keep using the last verdicts */
#define WATCHFIRE_OPEN 1   /* use every origin that no override excludes */
#define WATCHFIRE_LAST_RESORT 2 /* like STATIC, but try Down origins last */

/* Results of watchfire_coverage. */
#define WATCHFIRE_NO_ORIGIN 0       /* no origin has one of the server's names */
#define WATCHFIRE_OTHER_ADDRESS 1   /* the origin probes another host */
#define WATCHFIRE_UNKNOWN_ADDRESS 2 /* it probes a host name or another port */
#define WATCHFIRE_COVERED 3         /* the verdict applies to the server */
#define WATCHFIRE_UNVERIFIED 4      /* the verdict is not current */

/* Results of watchfire_tracker_poll. */
#define WATCHFIRE_NO_CHANGE 0      /* no watched pool is affected */
#define WATCHFIRE_LISTED_CHANGED 1 /* only the reported pools are affected */
#define WATCHFIRE_ALL_CHANGED 2    /* evaluate every pool again */

/* States of the POP. Use them for display and metrics, not for routing. */
#define WATCHFIRE_NORMAL 0
#define WATCHFIRE_BRAKED 1     /* mass failure: new Down verdicts are held back */
#define WATCHFIRE_POP_FROZEN 2 /* an operator has frozen all verdicts */

/* A handle to an open table. */
typedef struct watchfire_table watchfire_table;

/* The table's entry for one origin. If a draining origin is also Down, reason
 * is the reason for the Down verdict. For WATCHFIRE_NOT_IN_TABLE and
 * WATCHFIRE_BUSY, only verdict, fresh and age_ns are set, and the other
 * fields are zero. */
typedef struct watchfire_answer {
    uint64_t since_ms;   /* when the verdict began: Unix ms, owner's clock */
    uint64_t owner;      /* id of the member that reported it; 0 if unknown */
    uint64_t age_ns;     /* age of the agent's last heartbeat */
    uint32_t latency_us; /* probe latency when the entry was last written */
    uint8_t verdict;     /* WATCHFIRE_UNKNOWN ... WATCHFIRE_BUSY */
    uint8_t flags;       /* WATCHFIRE_FORCED | ... */
    uint8_t reason;      /* see watchfire_reason */
    uint8_t fresh;       /* 1 if the table is fresh, 0 if it is stale */
} watchfire_answer;

/* The position of an iteration with watchfire_next. Initialize it to zero. */
typedef struct watchfire_cursor {
    uint64_t generation;
    uint64_t slot;
} watchfire_cursor;

/* Opens the table at path, stores the handle in *table and returns 0. On
 * failure, returns a negative errno and sets *table to NULL. If error_bytes
 * is not 0, a failure also writes a NUL-terminated message with the cause
 * and the remedy to error. */
int watchfire_open(const char *path, watchfire_table **table, char *error,
                   size_t error_bytes);

/* Closes a handle. Does nothing if table is NULL. */
void watchfire_close(watchfire_table *table);

/* A handle for a proxy that can start before its agent. It opens the table at
 * the first use, and retries at most twice a second. Threads may share it. */
typedef struct watchfire_lazy watchfire_lazy;

/* Creates a handle for the table at path, without accessing the file.
 *
 * Unless observe is NULL, watchfire_lazy_table calls it with context and each
 * error message that differs from the previous one, and with a NULL error when
 * the table opens. These calls never overlap, and must not use the handle. */
watchfire_lazy *watchfire_lazy_new(const char *path,
                                   void (*observe)(void *context, const char *error),
                                   void *context);

/* Returns the table, or NULL while it cannot be opened. The table remains valid
 * until watchfire_lazy_free. Do not pass it to watchfire_close. */
const watchfire_table *watchfire_lazy_table(const watchfire_lazy *lazy, uint64_t now_ns);

/* Notifies the table's agent that the integration called name is running, and
 * that matched of its servers match an origin. `watchfire doctor` shows both
 * numbers, and whether the table is open and fresh. Call it every 1 to 3 s,
 * because the agent forgets an integration after 10 s. It opens the table like
 * watchfire_lazy_table, does not block, and ignores a failure. */
void watchfire_lazy_heartbeat(const watchfire_lazy *lazy, const char *name,
                              size_t servers, size_t matched, uint64_t now_ns);

/* The reasons why a pool uses servers that it would otherwise remove. */
#define WATCHFIRE_RETURN_STRAINED 0    /* a remaining server is unusually late or failing */
#define WATCHFIRE_RETURN_UNAVAILABLE 1 /* the proxy has taken them all out, or they are full */

/* Makes the heartbeats of the next 10 s say that a pool has taken servers back, for one
 * of those reasons. Does nothing if servers is 0. */
void watchfire_lazy_note_return(const watchfire_lazy *lazy, const void *pool, size_t pool_bytes,
                                size_t servers, uint8_t reason, uint64_t now_ns);

/* Notifies the agent that the integration called name cannot work because of
 * problem. Call it instead of watchfire_lazy_heartbeat. */
void watchfire_lazy_problem(const watchfire_lazy *lazy, const char *name,
                            const char *problem);

/* Frees a handle and closes its table. Does nothing if lazy is NULL. */
void watchfire_lazy_free(watchfire_lazy *lazy);

/* Looks up an origin by name and returns its verdict. Also fills *answer,
 * unless answer is NULL. */
int watchfire_lookup(const watchfire_table *table, const void *name,
                     size_t name_bytes, uint64_t now_ns,
                     watchfire_answer *answer);

/* The same as watchfire_lookup. The hash is ignored, because each table file
 * hashes names with its own seed. New programs should call watchfire_lookup. */
int watchfire_lookup_hashed(const watchfire_table *table, uint64_t hash,
                            const void *name, size_t name_bytes,
                            uint64_t now_ns, watchfire_answer *answer);

/* Returns a hash of a name that is the same in every process and never 0. */
uint64_t watchfire_hash(const void *name, size_t name_bytes);

/* Returns whether to send requests to an origin: WATCHFIRE_USE,
 * WATCHFIRE_TRY_LAST or WATCHFIRE_DO_NOT_USE.
 *
 *   State                               Result
 *   Up                                  USE
 *   Up and degraded                     TRY_LAST
 *   Down                                DO_NOT_USE
 *   draining, or Down by an override    DO_NOT_USE, even if the table is stale
 *   Unknown, or not in the table        USE
 *   busy (concurrent writes)            TRY_LAST
 *   stale table, WATCHFIRE_STATIC       as above, from the last verdicts
 *   stale table, WATCHFIRE_OPEN         USE
 *   stale table, WATCHFIRE_LAST_RESORT  as above, but Down is TRY_LAST
 *   table is NULL                       USE
 *
 * Also fills *answer, unless answer is NULL. */
int watchfire_use(const watchfire_table *table, const void *name,
                  size_t name_bytes, uint64_t now_ns, int when_stale,
                  watchfire_answer *answer);

/* The name of one origin in a pool. */
typedef struct watchfire_name {
    const void *bytes;
    size_t length;
} watchfire_name;

/* The thresholds for a pool's panic mode; see watchfire_pool. A zeroed
 * struct disables panic mode and selects WATCHFIRE_STATIC. */
typedef struct watchfire_rule {
    uint32_t at_least;     /* minimum number of usable origins */
    uint8_t share_percent; /* minimum percentage of usable origins */
    uint8_t when_stale;    /* WATCHFIRE_STATIC, _OPEN or _LAST_RESORT */
    uint16_t reserved;     /* must be zero */
} watchfire_rule;

/* Decides whether to use each of the count origins in names, and writes one
 * result per origin to usages. table may be NULL, as for watchfire_use.
 *
 * If fewer origins are usable than the rule requires, the TRY_LAST origins
 * become USE. If that is still not enough, the pool enters panic mode and every
 * origin becomes USE, because such a broad failure rarely lies with the
 * origins. An origin that an override marks Down or draining is never used, and
 * does not count toward the size of the pool.
 *
 * Returns 1 in panic mode, and 0 otherwise. */
int watchfire_pool(const watchfire_table *table, const watchfire_name *names,
                   size_t count, uint64_t now_ns, const watchfire_rule *rule,
                   uint8_t *usages);

/* A server as a proxy knows it. Leave a part zeroed if the proxy lacks it.
 * The server matches the first of these origin names that is in the table:
 *
 *   pool/name/address   one address of an origin with addresses = "each"
 *   pool/name           the name that `watchfire config convert` writes
 *   pool/address
 *   address
 *
 * Without a pool, the first two names lack that part and the third is skipped.
 * If origin is set, only origin/address and origin are tried. pool/name is
 * skipped if its checks probe another host, unless it has an override. */
typedef struct watchfire_server {
    watchfire_name pool;    /* the upstream, backend or cluster */
    watchfire_name name;    /* the server's name in the proxy's configuration */
    watchfire_name address; /* "192.0.2.10:80" or "[2001:db8::10]:80" */
    watchfire_name origin;  /* an origin name that the operator specified */
} watchfire_server;

/* Writes the name of the origin that server matches to name, and returns its
 * length. name must have space for WATCHFIRE_NAME_BYTES and is not NUL-
 * terminated. Returns 0 if the server matches no origin or table is NULL.
 * Also fills *answer, unless answer is NULL. */
int watchfire_match(const watchfire_table *table,
                    const watchfire_server *server, uint64_t now_ns, char *name,
                    watchfire_answer *answer);

/* Returns whether the verdict of the origin that server matches by name
 * describes the server's address: WATCHFIRE_NO_ORIGIN ... WATCHFIRE_UNVERIFIED.
 * With WATCHFIRE_UNKNOWN_ADDRESS and WATCHFIRE_UNVERIFIED, the server still
 * matches the origin, but a proxy that has its own check of the server should
 * prefer that check. */
int watchfire_coverage(const watchfire_table *table,
                       const watchfire_server *server, uint64_t now_ns);

/* Returns 1 if the origin that server matches is degraded only because it
 * answers a guessed health path with a 4xx status, and otherwise 0. Prefer the
 * pool's other servers only if they have more than half of its weight. */
int watchfire_lacks_health_path(const watchfire_table *table,
                                const watchfire_server *server, uint64_t now_ns);

/* The memory of the servers that have passed their health path. slots points to
 * count zeroed words, which processes may share, and which should outlast a reload.
 * count should be twice the number of servers. With 0, nothing is remembered. */
typedef struct watchfire_paths {
    uint64_t *slots;
    size_t count;
} watchfire_paths;

/* Applies that rule to the usages that watchfire_route has returned for the primary
 * servers of a pool, or for its backups. lost_weight is the weight of further
 * servers that the proxy has taken out. Half of the weight is enough to spare a
 * server that has passed the path before, and whose last five responses were 4xx.
 *
 * Returns 1 if the result depends on the responses. Then pass each status to
 * watchfire_record_status, and call this function again at least once a second. */
int watchfire_keep_without_path(const watchfire_paths *paths,
                                const watchfire_table *table,
                                const watchfire_server *servers,
                                const uint32_t *weights, size_t count,
                                uint64_t lost_weight, uint64_t now_ns,
                                uint8_t *usages);

/* Records the status of a response. Returns 1 if the pool must be evaluated again. */
int watchfire_record_status(const watchfire_paths *paths,
                            const watchfire_server *server, uint16_t status);

/* Returns 1 if a pool must watch its tries, and otherwise 0. That is so while the table is
 * stale and when_stale is WATCHFIRE_LAST_RESORT. */
int watchfire_awaits_failure(const watchfire_table *table, uint64_t now_ns, int when_stale);

/* Returns 1 if such a pool should change to WATCHFIRE_OPEN after a try, and otherwise 0.
 * status is 0 unless the try has received an HTTP response. */
int watchfire_ends_stale_verdicts(int has_failed, uint16_t status);

/* Returns 1 if server is a last resort, and otherwise 0. Such a server is Down because
 * it refuses or closes connections, and may have restarted since. A pool without panic
 * mode has none. Do not count a last resort among the tries that a request has left. */
int watchfire_is_last_resort(const watchfire_table *table,
                             const watchfire_server *server, uint64_t now_ns,
                             int has_panic_mode);

/* Returns 1 if a request should try a last resort, and otherwise 0. failed is the
 * number of usable servers that have failed without a response, or that the proxy has
 * taken out. remaining is the number of the other usable servers, even if they are full. */
int watchfire_needs_last_resort(size_t failed, size_t remaining);

/* The same as watchfire_pool, for servers instead of origin names. A server
 * that matches no origin is used. */
int watchfire_route(const watchfire_table *table,
                    const watchfire_server *servers, size_t count,
                    uint64_t now_ns, const watchfire_rule *rule,
                    uint8_t *usages);

/* Reserved for the state of early avoidance in one pool. Initialize it to zero. */
typedef struct watchfire_avoidance {
    uint64_t opaque[2];
} watchfire_avoidance;

/* Applies early avoidance to the usages that watchfire_route has written for a
 * pool's count primary servers. lost is the number of further primary servers
 * that have failed. Do not call it in panic mode.
 *
 * Origins that are Up, but whose last probes have failed or are overdue, become
 * TRY_LAST if half of the primary servers and the rule's minimums stay in use.
 * Returns 1 if a server qualifies. Unlike watchfire_rank, this function cannot
 * notice that the remaining servers are overloaded. */
int watchfire_avoid(watchfire_avoidance *state, const watchfire_table *table,
                    const watchfire_server *servers, size_t count, size_t lost,
                    uint64_t now_ns, const watchfire_rule *rule, uint8_t *usages);

/* The same as watchfire_avoid, but half of the servers' weights stays in use. If
 * weights is NULL, each is 1. Give a server that the proxy has taken out itself
 * the weight 0, and add its real weight to lost_weight. */
int watchfire_avoid_weighted(watchfire_avoidance *state, const watchfire_table *table,
                             const watchfire_server *servers, const uint32_t *weights,
                             size_t count, uint64_t lost_weight, uint64_t now_ns,
                             const watchfire_rule *rule, uint8_t *usages);

/* The proxy's own view of a server. In every state but the first, the pool counts
 * the server's weight as lost. */
#define WATCHFIRE_IN_SERVICE 0
#define WATCHFIRE_FAILING 1        /* the proxy skips it for a while after failed tries */
#define WATCHFIRE_WITHHELD 2       /* it is not used, but its verdict counts for panic mode */
#define WATCHFIRE_OUT_OF_SERVICE 3 /* it does not count, and only its verdict ranks it */

/* One server for watchfire_rank. Start with zeros. Each flag must be 0 or 1. */
typedef struct watchfire_member {
    uint64_t opaque_key;
    uint32_t weight;
    uint8_t state; /* WATCHFIRE_IN_SERVICE ... WATCHFIRE_OUT_OF_SERVICE */
    uint8_t is_backup;
    /* A ranking sets this flag, and the next one then reuses the lookup. Clear it if
     * the server's entry, the table's freshness or has_failed_try has changed. */
    uint8_t is_looked_up;
    uint8_t rank;           /* the result: WATCHFIRE_RANK_PREFERRED ... _UNUSED */
    uint8_t is_last_resort; /* it has that rank unless the pool uses it */
    uint8_t try_state;      /* WATCHFIRE_TRIES_NORMAL ..., if the pool watches the tries */
    uint8_t is_ejected;     /* its tries have removed it, except for a retest or a return */
    uint8_t opaque[5];
} watchfire_member;

/* The time of a pool's latest removal. Initialize it to zero. */
typedef struct watchfire_removals {
    uint64_t opaque[2];
} watchfire_removals;

/* The servers that return although they are Down. */
#define WATCHFIRE_RETURN_NO_DOWN 0
#define WATCHFIRE_RETURN_DEFAULT_CHECKS 1 /* Watchfire has chosen their check */
#define WATCHFIRE_RETURN_ALL_DOWNS 2

/* The settings and the state with which a pool is ranked. */
typedef struct watchfire_ranking {
    watchfire_rule rule;
    const watchfire_paths *paths; /* NULL skips the rule for a missing health path */
    watchfire_removals *removals; /* NULL skips the return of removed servers */
    /* Returns the outcomes of the server at index. It may be NULL, and so may its result. */
    const struct watchfire_outcomes *(*find_outcomes)(void *context, size_t index);
    void *context;
    uint8_t returning_downs;    /* WATCHFIRE_RETURN_NO_DOWN ... _ALL_DOWNS */
    uint8_t avoids;             /* apply early avoidance */
    uint8_t ejects;             /* judge servers without a current verdict by their tries */
    uint8_t has_failed_try;     /* since awaits_failure was first set */
    uint8_t has_own_panic_mode; /* the proxy has one, which allows a last resort and a return */
} watchfire_ranking;

typedef struct watchfire_evaluation {
    size_t matched;        /* the number of servers that match an origin */
    size_t returned;       /* the number of removed servers that have returned */
    uint8_t return_reason; /* WATCHFIRE_RETURN_STRAINED or _UNAVAILABLE */
    uint8_t is_in_panic;
    uint8_t is_temporary;   /* rank the pool again about once a second */
    uint8_t watches_tries;  /* rank it again when the try state of a server changes */
    uint8_t needs_statuses; /* rank it once a second, and call watchfire_record_status */
    uint8_t awaits_failure; /* see watchfire_ends_stale_verdicts */
} watchfire_evaluation;

/* Sets the rank of each of a pool's count members, whose names are in servers. It
 * applies all rules in their order: the stale policy, panic mode, the missing health path,
 * the pool's own tries, early avoidance, the last resort and the return of removed servers.
 * Prefer it to the calls for single rules.
 * It allocates memory, and aborts the process if none is left. */
watchfire_evaluation watchfire_rank(const watchfire_ranking *ranking,
                                    const watchfire_table *table,
                                    const watchfire_server *servers,
                                    watchfire_member *members, size_t count, uint64_t now_ns);

/* Returns a value that changes whenever the result of a lookup may have
 * changed: after a write, a move to another file, a restart of the agent, or a
 * change of freshness. Read the version before the lookups whose results you
 * cache, and repeat them when it differs. Returns 0 only if table is NULL. */
uint64_t watchfire_version(const watchfire_table *table, uint64_t now_ns);

/* A tracker reports which pools must be evaluated again, at a cost that
 * depends on the number of writes and not on the number of servers. Only one
 * thread at a time may use it. Its functions allocate memory, and abort the
 * process if none is left. */
typedef struct watchfire_tracker watchfire_tracker;

watchfire_tracker *watchfire_tracker_new(void);

/* Frees tracker, which may be NULL. */
void watchfire_tracker_free(watchfire_tracker *tracker);

/* Sets the count servers of pool, and replaces its earlier ones. pool is any
 * value that identifies the pool to the caller. With a count of 0, the tracker
 * forgets the pool. */
void watchfire_tracker_watch(watchfire_tracker *tracker, void *pool,
                             const watchfire_server *servers, size_t count);

/* Reads the writes since the last poll. With WATCHFIRE_LISTED_CHANGED, it has
 * called report once for each affected pool, unless report is NULL. report must
 * not use the tracker. To miss no change, watch a pool and poll the tracker
 * before you evaluate the pool, with the same now_ns.
 *
 * Returns WATCHFIRE_ALL_CHANGED at the first poll, after a restart of the
 * agent, a move to another file or a change of freshness, if the tracker has
 * fallen behind, and after any write by an agent that keeps no change log.
 * Returns WATCHFIRE_NO_CHANGE if table is NULL. */
int watchfire_tracker_poll(watchfire_tracker *tracker,
                           const watchfire_table *table, uint64_t now_ns,
                           void (*report)(void *pool));

/* Returns the state of the POP: WATCHFIRE_NORMAL, WATCHFIRE_BRAKED or
 * WATCHFIRE_POP_FROZEN. Unless since_ms is NULL, writes the time at which
 * the state began to *since_ms, in Unix milliseconds on this server's clock
 * (0 for WATCHFIRE_NORMAL). */
int watchfire_pop_state(const watchfire_table *table, uint64_t *since_ms);

/* Returns 1 if the table is fresh, and 0 if it is stale. Unless age_ns is
 * NULL, writes the age of the agent's last heartbeat to *age_ns. */
int watchfire_fresh(const watchfire_table *table, uint64_t now_ns,
                    uint64_t *age_ns);

/* Advances the cursor to the next origin, fills name, *name_bytes and
 * *answer, and returns 1. name must have space for WATCHFIRE_NAME_BYTES and
 * is not NUL-terminated. Returns 0 at the end of the table. Returns -EAGAIN
 * if the agent has moved to a new file; restart with a zeroed cursor in that
 * case. */
int watchfire_next(const watchfire_table *table, watchfire_cursor *cursor,
                   uint64_t now_ns, char *name, size_t *name_bytes,
                   watchfire_answer *answer);

/* Writes the name of the member with the id node to name, and returns its
 * length. name must have space for WATCHFIRE_NODE_NAME_BYTES and is not NUL-
 * terminated. Returns 0 if the table does not list the member. This function
 * performs a linear search, so do not call it for every request. */
int watchfire_node_name(const watchfire_table *table, uint64_t node,
                        char *name);

/* Returns the description of a reason code as a static string, worded to
 * follow "because". */
const char *watchfire_reason(uint8_t reason);

/* Switches to the agent's current table file without waiting for a lookup to
 * do so. Returns 1 if the file had changed, and 0 if it had not. On failure,
 * returns a negative errno and leaves the handle unchanged. */
int watchfire_refresh(const watchfire_table *table);

/* Returns the CLOCK_MONOTONIC time in nanoseconds, for use as now_ns. */
uint64_t watchfire_now_ns(void);

/* A socket that reports failed requests to the agent on this server. A report
 * makes the origin's owner probe it early. It never changes a verdict or the
 * table.
 *
 * Threads may share one reporter, and it remains usable in both processes after
 * fork. It holds one file descriptor, which is closed on exec. */
typedef struct watchfire_reporter watchfire_reporter;

/* Creates a reporter for the agent's reports.socket at path, stores it in
 * *reporter and returns 0. The socket need not exist yet. Each report looks up
 * the path again, so the agent can start or restart at any time, and the path
 * must remain valid after a chroot.
 *
 * On failure, returns a negative errno and sets *reporter to NULL. -EINVAL
 * means that path is empty, or that its absolute form exceeds 107 bytes. */
int watchfire_reporter_open(const char *path, watchfire_reporter **reporter);

/* Closes a reporter, which no other thread may be using. Does nothing if
 * reporter is NULL. */
void watchfire_reporter_close(watchfire_reporter *reporter);

/* Reports that a request to an origin has failed. name is the origin's name in
 * the table, such as the result of watchfire_match. This function makes one
 * system call, and neither blocks nor allocates. All proxies share the agent's
 * queue, so report each origin at most once a second.
 *
 * Returns 0 if the report is in the agent's queue. Otherwise, the report is
 * dropped, the reporter remains usable, and the result is a negative errno:
 *
 *   -ENOENT, -ECONNREFUSED   no agent receives reports at the path
 *   -EAGAIN                  the agent's queue is full
 *   -EACCES                  this process may not write to the socket
 *   -EINVAL                  name is empty or contains a newline
 *   -ENAMETOOLONG            name_bytes exceeds WATCHFIRE_NAME_BYTES
 *   -EBADF                   reporter is NULL */
int watchfire_report(const watchfire_reporter *reporter, const void *name,
                     size_t name_bytes);

/* The same as watchfire_report, if the proxy failed to connect. Error responses,
 * which clients can provoke, do not delay the agent's reaction to this report. */
int watchfire_report_connect_failure(const watchfire_reporter *reporter,
                                     const void *name, size_t name_bytes);

/* The recent outcomes of the tries of one server, which distinguish an isolated
 * error from a failing server. Initialize it with zeros. Threads may share it, and
 * so may processes if it is in shared memory. No function takes a lock. */
typedef struct watchfire_outcomes {
    uint64_t opaque[16];
} watchfire_outcomes;

/* Returns the outcomes of the server that the nonzero key identifies, for a proxy
 * that cannot store them in its servers. slots is a zeroed array, whose count should
 * be twice the number of servers. If it is too full, another server is forgotten. */
watchfire_outcomes *watchfire_find_outcomes(watchfire_outcomes *slots, size_t count,
                                            uint64_t key);

/* Records one successful try, with one atomic addition. */
void watchfire_record_success(watchfire_outcomes *outcomes);

/* Records one try, or several that have ended in an unknown order. Do not count a
 * try without an outcome, such as one that the client aborted.
 *
 * Returns a positive finding if a report is due, and otherwise 0. The function
 * limits the rate of findings, so pass each to watchfire_report_finding. */
int watchfire_record_tries(watchfire_outcomes *outcomes, uint32_t successes,
                           uint32_t errors, uint32_t connect_failures,
                           uint64_t now_ns);

/* The results of a server's recent tries. */
#define WATCHFIRE_TRIES_NORMAL 0
#define WATCHFIRE_TRIES_MILDLY_STRAINED 1 /* unusually many may be late or fail */
#define WATCHFIRE_TRIES_STRAINED 2        /* they do */
#define WATCHFIRE_TRIES_FAILING 3         /* they keep failing */
#define WATCHFIRE_TRIES_DUE_FOR_RETEST 4  /* they did until a few seconds ago */

/* Records the time until a try's response header or its end, after its outcome, and
 * returns the server's new try state. timeout_ms is the proxy's timeout for the try, or 0.
 * has_failed is 0 or 1, or -1 for a try without an outcome. */
uint8_t watchfire_record_duration(watchfire_outcomes *outcomes, uint32_t duration_ms,
                                  uint32_t timeout_ms, int has_failed, uint64_t now_ns);

uint8_t watchfire_try_state(const watchfire_outcomes *outcomes, uint64_t now_ns);

/* Makes a server that is due for a retest count as failing again, until a new try
 * succeeds. Call it when the proxy begins to use that server. */
void watchfire_begin_retest(watchfire_outcomes *outcomes, uint64_t now_ns);

/* Reports a finding of outcomes, with the results of watchfire_report. If that
 * fails, a failed try repeats the finding after 100 ms. */
int watchfire_report_finding(const watchfire_reporter *reporter,
                             watchfire_outcomes *outcomes, int finding,
                             const void *name, size_t name_bytes);

/* The connection through which an integration reports what its proxy has loaded.
 * It repeats the reports after a restart of the agent. No function blocks, and
 * the calls for one link must not overlap. The agent accepts reports only from
 * root, its own user and the `user` in [[origins.follow]]. */
typedef struct watchfire_link watchfire_link;

/* Creates a link to the agent of `lazy`, which may be freed first. `proxy` is the
 * `kind` in [[origins.follow]], or any other word for a proxy that only announces
 * addresses. `name` is the name in the heartbeats.
 * `instance` is HAProxy's socket or nginx's main file, and otherwise "". */
watchfire_link *watchfire_link_new(const watchfire_lazy *lazy, const char *proxy,
                                   const char *name, const char *instance);

/* Reports that the proxy runs a configuration that it read between two Unix times. */
void watchfire_link_report_load(watchfire_link *link, uint64_t began_ms,
                                uint64_t ended_ms, uint64_t now_ns);

/* Describes one of several configurations that the proxy has loaded at once.
 * `file` is its main file, and `is_standby` means that another one is active.
 * `watchfire doctor` shows `notice`, unless it is "". */
void watchfire_link_describe(watchfire_link *link, const char *file, int is_standby,
                             const char *notice);

/* Announces the addresses that the proxy uses for the host names in `pool`, in
 * place of the pool's earlier ones. The agent then checks exactly these. The
 * `name` of a server is its host name, with or without a port, or is empty if the
 * proxy does not reveal it. Its `address` is empty if it has none. Beyond the
 * limit on addresses, the first ones are checked. A `count` of 0 withdraws the
 * announcement. */
void watchfire_link_announce(watchfire_link *link, watchfire_name pool,
                             const watchfire_server *servers, size_t count);

/* Makes the reports immutable. A forked child can then deliver them with the
 * caller's authority. Returns 0 or a negative errno. */
int watchfire_link_seal(watchfire_link *link);

/* Connects if necessary, and exchanges pending messages. Call it at least once a
 * second. Returns 1 if another call should follow within a few milliseconds. */
int watchfire_link_poll(watchfire_link *link, uint64_t now_ns);

/* Closes and frees a link, which may be NULL. */
void watchfire_link_free(watchfire_link *link);

/* Switches the servers of one loaded configuration between their verdicts and
 * their own probes. The calls for one controller must not overlap. */
typedef struct watchfire_controller watchfire_controller;

/* The source of a server's health. For the first four values, the proxy decides. */
enum {
    WATCHFIRE_CONTROL_UNMATCHED = 0,   /* No origin describes it. This is the initial state. */
    WATCHFIRE_CONTROL_OTHER_PROBE = 1, /* Its origin was converted from another probe. */
    WATCHFIRE_CONTROL_UNPROVEN = 2,    /* Its probe has not agreed with the converted check. */
    WATCHFIRE_CONTROL_OWN = 3,         /* It has no current verdict. */
    WATCHFIRE_CONTROL_UP = 4,          /* It is up, and its probe pauses. */
    WATCHFIRE_CONTROL_DOWN = 5,        /* It is down, and its probe pauses. */
    WATCHFIRE_CONTROL_VERIFY = 6,      /* It is down until its probe has a result. */
    WATCHFIRE_CONTROL_TRIAL = 7,       /* The proxy decides during a trial. */
    /* Only a server from watchfire_controller_add_weighted receives the next two. */
    WATCHFIRE_CONTROL_RESTORE = 8,     /* It is marked up, and its probe then decides. */
    WATCHFIRE_CONTROL_AVOIDED = 9      /* It is up and its probe pauses, but others are preferred. */
};

/* The flags that describe a server's state in the proxy. */
enum {
    WATCHFIRE_PROBE_PASSED = 1, /* The last result since the probe resumed, if there is one. */
    WATCHFIRE_PROBE_FAILED = 2,
    WATCHFIRE_SERVER_UP = 4,
    WATCHFIRE_SERVER_DISABLED = 8, /* An operator has taken it out of service. */
    WATCHFIRE_SECOND_ADDRESS = 16  /* The proxy falls back to another address. */
};

/* The flags also hold the result of watchfire_try_state, shifted left by this many bits.
 * While a server is strained, the avoided servers of its pool return. */
#define WATCHFIRE_SERVER_TRY_STATE_SHIFT 5

watchfire_controller *watchfire_controller_new(void);

/* Leaves every server to the proxy, and reports to the agent how its probes
 * compare with the verdicts. Call it before the first poll. */
void watchfire_controller_start_trial(watchfire_controller *controller);

/* Adds a copy of `server`, for which the callbacks receive the unique `context`.
 * Servers that can replace each other have the same value of `pool`.
 *
 * `probe` is empty if the server has no probe. Otherwise, its first line has the
 * interval and the timeout in milliseconds, the expected status, the window and
 * the threshold, separated by spaces. The request and the version of the PROXY
 * protocol, or 0, follow. */
void watchfire_controller_add(watchfire_controller *controller, void *context, uint64_t pool,
                              const watchfire_server *server, watchfire_name probe);

/* Adds a server like watchfire_controller_add, for a caller that can apply every
 * control. Avoidance keeps half of a pool's weight in use, and never affects a
 * server whose `weight` is 0. */
void watchfire_controller_add_weighted(watchfire_controller *controller, void *context,
                                       uint64_t pool, const watchfire_server *server,
                                       watchfire_name probe, uint32_t weight);

/* Polls `link`, in place of watchfire_link_poll, and `table`, which may be NULL.
 * `observe` returns a server's flags, and `apply` receives each changed control.
 * A configuration that `is_replaced` reports no dispute. Returns 1 while the
 * agent's first reply is pending. */
int watchfire_controller_poll(watchfire_controller *controller, watchfire_link *link,
                              const watchfire_table *table, int is_replaced, uint64_t now_ns,
                              int (*observe)(void *context),
                              void (*apply)(void *context, int control));

/* Calls `visit` for each pool whose avoided servers have returned, with the context
 * of one of its servers and the number of those that have returned. */
void watchfire_controller_visit_returns(const watchfire_controller *controller,
                                        void (*visit)(void *context, size_t servers));

/* Frees a controller, which may be NULL. */
void watchfire_controller_free(watchfire_controller *controller);

/* An index of the origins that are named POOL/HOSTNAME:PORT, for a proxy that does
 * not reveal its servers' host names. The calls for one index must not overlap. */
typedef struct watchfire_host_index watchfire_host_index;

watchfire_host_index *watchfire_host_index_new(void);

/* Copies the name of the entry for the pool and the address of `server` to
 * `origin`. Returns its length, or 0 if there is none. If `is_only_server` is set,
 * an origin matches even without an entry for the address. The call scans the
 * table if that has changed, for at most 0.5% of the time. */
size_t watchfire_host_index_find(watchfire_host_index *index, const watchfire_table *table,
                                 const watchfire_server *server, int is_only_server,
                                 uint64_t now_ns, char origin[WATCHFIRE_NAME_BYTES]);

/* Frees an index, which may be NULL. */
void watchfire_host_index_free(watchfire_host_index *index);

#ifdef __cplusplus
}
#endif
#endif
