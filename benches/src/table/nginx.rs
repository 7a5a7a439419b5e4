//! Compares the verdict table with nginx's shared dictionary in one nginx worker. Both are called
//! from LuaJIT, with the same names in the same order.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use watchfire_testkit::{ProxyProcess, free_port, nginx_lua_config};

use crate::Result;

/// How long nginx may take to answer.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The cost of a lookup in an nginx worker, excluding the overhead of the loop and of fetching the
/// name.
pub(crate) struct NginxCosts {
    /// The cost of repeatedly looking up a few names whose hashes are cached, which excludes cache
    /// misses.
    pub(crate) repeated: LookupCost,
    /// The cost of looking up uniformly random names, which includes cache misses.
    pub(crate) random: LookupCost,
}

/// The lookup times of the verdict table and of nginx's shared dictionary for one access pattern.
pub(crate) struct LookupCost {
    /// The time per lookup in the verdict table, in nanoseconds.
    pub(crate) table_ns: f64,
    /// The time per lookup in nginx's shared dictionary, in nanoseconds.
    pub(crate) dict_ns: f64,
    /// The dictionary's lookup time divided by the table's, as the median of paired rounds.
    pub(crate) ratio: f64,
}

/// The Lua benchmark that runs in the nginx worker. The table and the dictionary use the same loop,
/// which is also timed without a lookup. The dictionary stores numbers, its cheapest value type.
const WORKER: &str = r#"
local names, order, dict = {}, {}, ngx.shared.verdicts
for n = 0, NAMES - 1 do
    names[n + 1] = string.format("origin-%07d.tenant-42", n)
    assert(dict:set(names[n + 1], 1))
end
math.randomseed(42)
local watchfire = require "watchfire"
local opened = assert(watchfire.open("TABLE", "LIBRARY"))
local now_ns = opened.now_ns()

-- Servers as a pool keeps them, and bare names.
local servers, repeated, random = {}, {}, {}
for i = 1, 8 do
    servers[i] = { name = names[i] }
end
for i = 1, TURNS do
    repeated[i] = servers[i % 8 + 1]
    random[i] = names[math.random(NAMES)]
end

local function loop_repeated()
    local found = 0
    for i = 1, TURNS do
        local server = repeated[i]
        found = found + #server.name
    end
    return found
end

local function loop_random()
    local found = 0
    for i = 1, TURNS do
        found = found + #random[i]
    end
    return found
end

local function table_repeated()
    local found = 0
    for i = 1, TURNS do
        local server = repeated[i]
        found = found + opened.lookup(server.name, now_ns)
    end
    return found
end

local function dict_repeated()
    local found = 0
    for i = 1, TURNS do
        local server = repeated[i]
        found = found + dict:get(server.name)
    end
    return found
end

local function table_random()
    local found = 0
    for i = 1, TURNS do
        found = found + opened.lookup(random[i], now_ns)
    end
    return found
end

local function dict_random()
    local found = 0
    for i = 1, TURNS do
        found = found + dict:get(random[i])
    end
    return found
end

local function time(work)
    local start = os.clock()
    local found = work()
    assert(found >= TURNS)
    return (os.clock() - start) / TURNS * 1e9
end

time(table_random)
time(dict_random)
for round = 1, 9 do
    ngx.say(time(loop_repeated), " ", time(table_repeated), " ", time(dict_repeated), " ",
        time(loop_random), " ", time(table_random), " ", time(dict_random))
end
"#;

/// Starts nginx and compares lookups in its shared dictionary with lookups in the file `table`,
/// which must contain `names` origins.
pub(crate) fn shared_dict(folder: &Path, table: &Path, names: usize) -> Result<NginxCosts> {
    let port = free_port();
    let worker = WORKER
        .replace("NAMES", &names.to_string())
        .replace("TURNS", "200000")
        .replace("TABLE", &table.display().to_string())
        .replace("LIBRARY", &library()?.display().to_string());
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../agent/proxies/nginx");
    let http = format!(
        "lua_package_path '{}/?.lua;;';
        lua_shared_dict verdicts 128m;
        server {{
            listen 127.0.0.1:{port};
            location / {{ content_by_lua_block {{ {worker} }} }}
        }}",
        example.display()
    );
    let mut nginx = ProxyProcess::nginx(folder, &nginx_lua_config(&http))?;
    nginx.await_port(port)?;
    let answer =
        ask(port).map_err(|error| format!("nginx does not answer: {error}\n{}", nginx.log()))?;
    let rounds: Vec<Vec<f64>> = answer
        .lines()
        .map(|line| line.split(' ').filter_map(|n| n.parse().ok()).collect())
        .filter(|round: &Vec<f64>| round.len() == 6)
        .collect();
    if rounds.is_empty() {
        let log = nginx.log();
        return Err(format!("nginx measured nothing: {answer}\n{log}").into());
    }
    // Each access pattern has three columns: the empty loop, the table and the dictionary.
    let cost = |first: usize| {
        let net = |round: &[f64], side: usize| round[first + side] - round[first];
        LookupCost {
            table_ns: super::median(rounds.iter().map(|round| net(round, 1))),
            dict_ns: super::median(rounds.iter().map(|round| net(round, 2))),
            ratio: super::median(rounds.iter().map(|round| net(round, 2) / net(round, 1))),
        }
    };
    Ok(NginxCosts {
        repeated: cost(0),
        random: cost(3),
    })
}

/// Sends one HTTP request to nginx on `port`, and returns the response body.
fn ask(port: u16) -> std::io::Result<String> {
    let mut socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok(body.to_owned())
}

/// Builds the table's C library with the same Cargo profile as this program, and returns its path.
fn library() -> Result<PathBuf> {
    // The path of this program is TARGET/PROFILE/PROGRAM.
    let me = std::env::current_exe()?;
    let profile = me.parent().ok_or("this program lies nowhere")?;
    let target = profile.parent().ok_or("this program lies nowhere")?;
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--quiet", "--package", "watchfire-table-c"]);
    if profile.ends_with("release") {
        cargo.arg("--release");
    }
    let status = cargo
        .arg("--target-dir")
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .status()?;
    if !status.success() {
        return Err("the C library does not build".into());
    }
    Ok(profile.join("libwatchfire_table.so"))
}
