-- A load balancer for a pool of origins. The library decides which origins are
-- usable (see watchfire_pool in watchfire.h). This module adds random selection
-- and slow start.
--
-- Options:
--   panic_below     If the usable fraction of the pool is below this value, use
--                   every origin that no override excludes. Default: 0.5.
--   when_stale      How to treat a stale table: "static" keeps the last verdicts,
--                   "open" ignores them, and "last_resort" (the default) tries
--                   the Down origins when the others fail.
--   slow_start_ms   The time over which an origin's weight ramps up after it
--                   becomes Up. Default: 0, which disables slow start.

local watchfire = require "watchfire"

local Pool = {}
Pool.__index = Pool

-- Creates a pool. servers is a list of { name = "origin name", host = "address",
-- port = n }.
function Pool.new(table_, servers, options)
    local names = {}
    for i = 1, #servers do
        names[i] = servers[i].name
    end
    return setmetatable({
        table = table_,
        servers = servers,
        weights = {},
        pool = table_.pool(names, {
            share_percent = math.floor((options.panic_below or 0.5) * 100 + 0.5),
            when_stale = options.when_stale,
        }),
        slow_start_ms = options.slow_start_ms or 0,
    }, Pool)
end

-- Returns an origin's weight, which starts at 0.1 when the origin becomes Up and
-- reaches 1 after slow_start_ms.
local function slow_start(self, server, now_ns, now_ms)
    local verdict, answer = self.table.lookup(server.name, now_ns)
    if verdict ~= watchfire.UP or answer.fresh == 0 then
        return 1
    end
    local up_ms = now_ms - tonumber(answer.since_ms)
    if up_ms >= self.slow_start_ms then
        return 1
    end
    return math.max(0.1, up_ms / self.slow_start_ms)
end

-- Sets the weights of the origins whose usage is `wanted` and that are not in the
-- set `tried`, and returns their sum.
local function weigh(self, usages, wanted, tried, slowly, now_ns, now_ms)
    local servers, weights, total = self.servers, self.weights, 0
    for i = 1, #servers do
        local weight = 0
        if usages[i - 1] == wanted and not tried[servers[i]] then
            weight = slowly and slow_start(self, servers[i], now_ns, now_ms) or 1
        end
        weights[i] = weight
        total = total + weight
    end
    return total
end

local NONE = {}

-- Returns the server for the next try, or nil if no origin is usable. `tried` is
-- an optional table that lasts for one request. With it, a retry prefers the
-- servers that the request has not tried, including those to try last.
function Pool:pick(tried)
    local now_ns, now_ms = self.table.now_ns(), ngx.now() * 1000
    local servers, weights = self.servers, self.weights
    local usages, panic = self.pool.look(now_ns)
    local slowly = self.slow_start_ms > 0 and not panic
    local total = weigh(self, usages, watchfire.USE, tried or NONE, slowly, now_ns, now_ms)
    if total == 0 then
        total = weigh(self, usages, watchfire.TRY_LAST, tried or NONE, false, now_ns, now_ms)
    end
    if total == 0 and tried and next(tried) then
        return self:pick()
    end
    if total == 0 then
        return nil
    end
    local mark, chosen = math.random() * total, nil
    for i = 1, #servers do
        if weights[i] > 0 then
            chosen = servers[i]
            mark = mark - weights[i]
            if mark < 0 then
                break
            end
        end
    end
    if tried then
        tried[chosen] = true
    end
    return chosen
end

return Pool
