-- Selects nginx's upstream servers with Watchfire's verdicts, and reports their failed tries to the agent.
-- docs/proxies/own-proxy.md has a complete configuration.

local balancer = require "ngx.balancer"
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request

ffi.cdef [[
typedef struct watchfire_client watchfire_client;
typedef struct watchfire_server_pool watchfire_server_pool;
typedef struct watchfire_error { char message[512]; } watchfire_error;
typedef struct watchfire_tried { uint64_t opaque[16]; } watchfire_tried;
typedef struct watchfire_named {
    uint64_t address[16];
    uint32_t address_length, index;
    uint64_t tag;
    char host[256];
} watchfire_named;
typedef struct watchfire_client_answer {
    uint64_t since_ms, owner, age_ns;
    uint32_t latency_us;
    uint8_t verdict, flags, reason, fresh;
} watchfire_client_answer;
watchfire_client *watchfire_client_open(const char *, const char *const *, watchfire_error *);
void watchfire_client_tick(const watchfire_client *);
int watchfire_client_problem(const watchfire_client *, watchfire_error *);
void watchfire_client_close(watchfire_client *);
watchfire_server_pool *watchfire_pool_new(const watchfire_client *, const char *, const char *const *,
                                          const char *const *, watchfire_error *);
int watchfire_pool_set_servers(const watchfire_server_pool *, const char *const *, watchfire_error *);
int watchfire_pool_update(const watchfire_server_pool *, const char *const *, const char *const *,
                          watchfire_error *);
int watchfire_pool_problem(const watchfire_server_pool *, watchfire_error *);
void watchfire_pool_free(watchfire_server_pool *);
int watchfire_pool_pick_named(const watchfire_server_pool *, watchfire_tried *, const uint32_t *, size_t,
                              watchfire_named *);
int watchfire_pool_record(const watchfire_server_pool *, watchfire_tried *, int);
int watchfire_pool_record_after(const watchfire_server_pool *, watchfire_tried *, int, uint32_t);
int watchfire_pool_can_retry(const watchfire_server_pool *, const watchfire_tried *, int);
int watchfire_pool_status(const watchfire_server_pool *, size_t, watchfire_client_answer *);
typedef struct watchfire_server_origin { char name[256]; int is_avoided, share_percent; } watchfire_server_origin;
int watchfire_pool_origin(const watchfire_server_pool *, size_t, watchfire_server_origin *);
int watchfire_pool_health(const watchfire_server_pool *);
int watchfire_pool_admit(const watchfire_server_pool *, int);
const char *watchfire_reason(uint8_t);
]]

local CANCELLED, CONNECT_FAILED, CLOSED, NO_RESPONSE, STALE_CONNECTION = 0, 2, 3, 4, 5
-- nginx treats this result of a balancer as "no live upstreams".
local NGX_BUSY = -3
local RANKS = { [0] = "preferred", "try_last", "backup", "backup_try_last", "last_resort", "unused" }
local HEALTHS = { [0] = "healthy", "suspect", "down" }
local VERDICTS = { [0] = "unknown", "up", "down", "draining", "no_origin", "unknown" }

local lib
local message = ffi.new("watchfire_error")
local picked = ffi.new("watchfire_named")
local Tried = ffi.typeof("watchfire_tried")

-- Raises the library's last error in the function that has called this module.
local function raise()
    error("watchfire: " .. ffi.string(message.message), 3)
end

-- Returns a NULL-terminated copy of the list `strings`. The strings share its memory, so the garbage
-- collector cannot free them while the library reads them.
local function to_c_list(strings)
    local text = table.concat(strings, "\0")
    local first = (#strings + 1) * ffi.sizeof("char *")
    local list = ffi.new("const char *[?]", #strings + 2 + math.floor(#text / ffi.sizeof("char *")))
    local position = ffi.cast("char *", list) + first
    ffi.copy(position, text)
    for index, item in ipairs(strings) do
        if item:find("\0", 1, true) then
            error("watchfire: a server or an option contains a NUL byte", 0)
        end
        list[index - 1] = position
        position = position + #item + 1
    end
    return list
end

-- Appends a setting for each value in the table `keys`, and in the tables that it contains.
local function append_keys(settings, prefix, keys)
    for key, value in pairs(keys) do
        local name = prefix .. "." .. key
        if type(value) == "table" then
            append_keys(settings, name, value)
        else
            settings[#settings + 1] = name .. "=" .. tostring(value)
        end
    end
end

-- Converts the table `options` to the library's settings, without the key `own_key`. The library rejects
-- an unknown key.
local function to_settings(options, own_key)
    local settings = {}
    for key, value in pairs(options or {}) do
        if key == "check" and type(value) == "table" and next(value) then
            append_keys(settings, key, value)
        elseif key ~= own_key then
            local text = type(value) == "table" and table.concat(value, ",") or tostring(value)
            settings[#settings + 1] = key .. "=" .. text
        end
    end
    return to_c_list(settings)
end

-- Returns the host and the port of each server, as ngx.balancer needs them.
local function list_peers(servers)
    local peers = {}
    for index, server in ipairs(servers) do
        local host, port = server:match("^%s*(%S+):(%d+)")
        peers[index] = { host = host, port = tonumber(port) }
    end
    return peers
end

-- Returns the value of the upstream variable `name` for a last try. The variable has one group of values for each
-- proxy_pass of the request, and `earlier` groups precede the wanted one.
local function read_last(name, earlier)
    local text = ngx.var[name] or ""
    local only = earlier == 0 and tonumber(text)
    if only then
        return only
    end
    local group = text:match("^" .. ("[^:]*:"):rep(earlier) .. "([^:]*)") or ""
    return tonumber(group) or tonumber(group:match("([^%s,]*)%s*$"))
end

-- Returns the outcome of that try from nginx's variables, and the seconds until its response header if it had one.
local function find_outcome(earlier)
    local status, seconds = read_last("upstream_status", earlier), read_last("upstream_header_time", earlier)
    if seconds then
        return status or CANCELLED, seconds
    elseif status ~= 502 and status ~= 504 then
        return CANCELLED
    elseif not read_last("upstream_connect_time", earlier) then
        return CONNECT_FAILED
    elseif status == 502 and read_last("upstream_bytes_received", earlier) == 0 then
        return CLOSED
    end
    return NO_RESPONSE
end

-- Stores the server of the next try in `picked`, and returns whether there is one.
local function pick(pool, tried, order)
    if not order then
        return lib.watchfire_pool_pick_named(pool.handle, tried, nil, 0, picked) == 1
    end
    local indexes = ffi.new("uint32_t[?]", #order)
    for position, index in ipairs(order) do
        indexes[position - 1] = index - 1
    end
    return lib.watchfire_pool_pick_named(pool.handle, tried, indexes, #order, picked) == 1
end

-- The tries of each request and subrequest, by its address. An internal redirect clears ngx.ctx, but nginx keeps
-- the old table until the request ends, and with it the entry here.
local requests = setmetatable({}, { __mode = "v" })

local function find_key()
    -- The parentheses prevent a tail call, which LuaJIT cannot compile here.
    return (tonumber(ffi.cast("uintptr_t", get_request())))
end

-- Returns whether `request` has the tries of the current request. An earlier one may have had the same address.
local function is_current(request)
    return ngx.ctx.watchfire == request
        or request.connection == ngx.var.connection and request.number == ngx.var.connection_requests
end

-- Returns whether a try that was closed without a response has probably reused a connection to `peer`. nginx does not
-- expose that, but a reused connection needs no time to connect, and follows a response that has kept it open.
local function was_reused(request, peer)
    return peer.has_connection and read_last("upstream_connect_time", request.earlier) == 0
end

-- Records the request's running try, if it has one. `is_stale` means that nginx has certainly reused the connection.
local function record(request, is_stale)
    local index, peer = request.index, request.peer
    if not index then
        return
    end
    local outcome, seconds = find_outcome(request.earlier)
    if outcome == CLOSED and (is_stale or was_reused(request, peer)) then
        outcome = STALE_CONNECTION
    end
    peer.has_connection = seconds and (peer.has_connection or ngx.var.upstream_http_connection ~= "close")
    request.index = nil
    if seconds then
        request.has_failed = lib.watchfire_pool_record_after(request.pool.handle, request.tried, outcome, seconds * 1000) == 1
    else
        request.has_failed = lib.watchfire_pool_record(request.pool.handle, request.tried, outcome) == 1
    end
    if outcome == CLOSED or outcome >= 100 then
        request.repeatable = index
    end
end

-- Picks the first server of one proxy_pass. After a failure, the request keeps its tries across a redirect, but each
-- location gets at least one.
local function pick_first(pool, request, order)
    request.pool, request.repeatable, request.has_repeated = pool, nil, false
    if request.has_failed and pick(pool, request.tried, order) then
        return true
    end
    request.tried, request.has_repeated = Tried(), request.has_failed
    return pick(pool, request.tried, order)
end

-- Picks the server of a retry. If none is left, nginx has either discarded a response in favour of a last resort, or
-- added a try because an earlier connection was stale. The request then returns once to the server of that try.
local function pick_again(pool, request, order)
    if pick(pool, request.tried, order) then
        return true
    elseif not request.repeatable or request.has_repeated then
        return false
    end
    request.tried, request.has_repeated = Tried(), true
    return pick(pool, request.tried, { request.repeatable })
end

local Pool = {}
Pool.__index = Pool

-- Replaces the pool's servers in this worker. After an error, the old ones stay.
function Pool:set_servers(servers)
    if lib.watchfire_pool_set_servers(self.handle, to_c_list(servers), message) ~= 0 then
        raise()
    end
    self.peers = list_peers(servers)
end

-- Replaces the pool's servers and all its options in this worker. After an error, the old ones stay.
function Pool:update(servers, options)
    if lib.watchfire_pool_update(self.handle, to_c_list(servers), to_settings(options), message) ~= 0 then
        raise()
    end
    self.peers = list_peers(servers)
end

-- Removes the pool's servers and its check in this worker, so that their probes stop. Running requests get no
-- further try.
function Pool:close()
    self:update({})
end

-- Returns the reason why the agent has refused the pool's check or does not probe a server, or nil.
function Pool:problem()
    return lib.watchfire_pool_problem(self.handle, message) == 1 and ffi.string(message.message) or nil
end

-- Selects the server of the next try. Call it in balancer_by_lua. The optional `order` lists indexes of the
-- pool's servers, from 1, in the order of a consistent hash or of another preference. Returns the server's host name
-- or nil, and its tag.
function Pool:balance(order)
    local key, is_retry = find_key(), balancer.get_last_failure() ~= nil
    local request = requests[key]
    if request and is_current(request) then
        -- nginx adds a try of its own only after a kept-alive connection has failed.
        record(request, is_retry and not request.may_retry)
    else
        -- The table has all its keys from the start, so that it never has to grow.
        request = {
            connection = ngx.var.connection, number = ngx.var.connection_requests, pool = false, tried = false,
            index = false, peer = false, earlier = false, repeatable = false, has_failed = false, has_repeated = false,
            may_retry = false,
        }
        requests[key], ngx.ctx.watchfire = request, request
    end
    if not is_retry or not request.earlier then
        request.earlier = ngx.req.is_internal() and select(2, (ngx.var.upstream_status or ""):gsub(": %S", "")) or 0
    end
    local pick_next = is_retry and request.pool == self and pick_again or pick_first
    if not pick_next(self, request, order) then
        return ngx.exit(NGX_BUSY)
    end
    request.index = picked.index + 1
    request.may_retry = not request.has_repeated
        and lib.watchfire_pool_can_retry(self.handle, request.tried, CONNECT_FAILED) == 1
    if request.may_retry then
        balancer.set_more_tries(1)
    end
    local peer = self.peers[request.index]
    request.peer = peer
    assert(balancer.set_current_peer(peer.host, peer.port))
    return picked.host[0] ~= 0 and ffi.string(picked.host) or nil, (tonumber(picked.tag))
end

-- Works like `balance`, but fails a request at once if the pool is down, or if it is suspect and the cache has a
-- stale object. With `proxy_cache_use_stale error`, nginx then serves that object.
function Pool:balance_for_cache(order)
    if balancer.get_last_failure() == nil
        and lib.watchfire_pool_admit(self.handle, ngx.var.upstream_cache_status == "EXPIRED" and 1 or 0) == 0 then
        return ngx.exit(NGX_BUSY)
    end
    return self:balance(order)
end

-- Returns "healthy", "suspect" or "down".
function Pool:health()
    return HEALTHS[lib.watchfire_pool_health(self.handle)]
end

-- Returns the host, the port, the rank, the verdict and its reason for each server. If that matches an origin, the
-- result also has `origin`, `is_avoided` and `share_percent`.
function Pool:status()
    local answer, origin, servers = ffi.new("watchfire_client_answer"), ffi.new("watchfire_server_origin"), {}
    for index, peer in ipairs(self.peers) do
        local rank = RANKS[lib.watchfire_pool_status(self.handle, index - 1, answer)]
        local verdict = VERDICTS[answer.verdict]
        local reason = verdict ~= "no_origin" and ffi.string(lib.watchfire_reason(answer.reason)) or nil
        servers[index] = { host = peer.host, port = peer.port, rank = rank, verdict = verdict, reason = reason }
        if lib.watchfire_pool_origin(self.handle, index - 1, origin) == 0 then
            servers[index].origin, servers[index].is_avoided = ffi.string(origin.name), origin.is_avoided == 1
            servers[index].share_percent = origin.share_percent
        end
    end
    return servers
end

local Client = {}
Client.__index = Client

-- Creates a pool, which exists until it is closed or garbage-collected. Each of `servers` has the form
-- "192.0.2.10:80 weight=2 backup". The option `check` is a table with the keys of an origins file, and the
-- others are those of the library.
function Client:pool(name, servers, options)
    local handle = lib.watchfire_pool_new(self.handle, name, to_c_list(servers), to_settings(options), message)
    if handle == nil then
        raise()
    end
    local pool = { handle = ffi.gc(handle, lib.watchfire_pool_free), peers = list_peers(servers) }
    return setmetatable(pool, Pool)
end

-- Starts this worker's timer. Call it in init_worker_by_lua. The first worker logs each new problem.
function Client:start()
    local logged
    local function tick()
        lib.watchfire_client_tick(self.handle)
        if ngx.worker.id() == 0 then
            local problem = lib.watchfire_client_problem(self.handle, message) == 1 and ffi.string(message.message)
            if problem and problem ~= logged then
                ngx.log(ngx.ERR, "watchfire: ", problem)
            end
            logged = problem
        end
    end
    lib.watchfire_client_tick(self.handle)
    assert(ngx.timer.every(1, tick))
end

local _M = {}

-- Opens a client. Call it in init_by_lua, so that all workers count their tries together. The option
-- `library` is the path of libwatchfire_table.so, and the others are those of the library.
function _M.open(name, options)
    lib = lib or ffi.load(options and options.library or "libwatchfire_table.so.0")
    local handle = lib.watchfire_client_open(name, to_settings(options, "library"), message)
    if handle == nil then
        raise()
    end
    return setmetatable({ handle = ffi.gc(handle, lib.watchfire_client_close) }, Client)
end

-- Records the outcome of the request's last try, if a pool has selected its server. Call it in
-- header_filter_by_lua, and in log_by_lua for the requests that end without a header.
function _M.record()
    local request = requests[find_key()]
    if request and request.index and is_current(request) then
        record(request)
    end
end

return _M
