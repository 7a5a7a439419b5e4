//! Tests the status page in a real browser, with few and with many origins. Origin names that
//! contain markup must stay text, and the page must send requests only to its own agent.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::browser::Browser;
use crate::support::{Pop, scrape, start_farm, write_secret};
use watchfire_origin::OriginFault;
use watchfire_table::TableVerdict::{Down, Up};

const TIMEOUT: Duration = Duration::from_secs(60);
const MANY: u32 = 20_000;

/// Hostile origin names that a tenant could choose.
const HOSTILE: [&str; 4] = [
    "<script>document.title='taken'</script>",
    "\"><img src=x onerror=\"document.title='taken'\">",
    "</title></script><script>document.title='taken'</script>",
    "javascript:document.title='taken'//${document.title='taken'}",
];

/// Enables the admin API's TCP listener on each agent.
pub(crate) fn open(pop: &Pop) {
    let token = "0123456789abcdef0123456789abcdef\n";
    write_secret(&pop.path().join("token"), token);
    for agent in &pop.agents {
        let free = std::net::TcpListener::bind((agent.gossip.ip(), 0)).unwrap();
        let listen = free.local_addr().unwrap();
        let tcp = format!("[admin]\nlisten = \"{listen}\"\ntoken_file = \"../token\"");
        agent.edit("[admin]", &tcp);
    }
}

/// Returns the URL of the status page, including its key.
fn url(agent: &crate::support::Agent) -> String {
    agent.cli_ok(&["page"]).trim().to_owned()
}

/// Saves a screenshot if the environment requests screenshots.
fn keep(browser: &Browser, name: &str) {
    let picture = browser.screenshot();
    assert!(picture.len() < 200 << 10, "{name}: {} bytes", picture.len());
    if let Ok(folder) = std::env::var("WATCHFIRE_PICTURES") {
        fs::write(Path::new(&folder).join(name), picture).unwrap();
    }
}

/// Asserts that the page sent requests only to its agent, put the key in no request URL, and logged
/// no console message.
fn assert_quiet(browser: &Browser, url: &str) {
    let (base, key) = url.split_once('#').unwrap();
    let asked = browser.take_requested_urls();
    assert!(
        asked.iter().any(|it| it.contains("/v1/screen?")),
        "{asked:?}"
    );
    for it in &asked {
        assert!(it.starts_with(base) && !it.contains(key), "{it}");
    }
    assert_eq!(browser.take_console_messages(), [""; 0]);
    assert_ne!(browser.run("return document.title"), "taken");
}

#[test]
fn five_origins_a_hostile_name_among_them_are_shown_and_followed() {
    let Some(browser) = Browser::start(false) else {
        return;
    };
    let farm = start_farm(5);
    let mut origins = String::new();
    for n in 0..5 {
        let name = HOSTILE.get(n as usize).copied().unwrap_or("shop-1");
        let (name, address) = (toml_text(name), farm.address(n));
        writeln!(
            origins,
            "[[origin]]\nname = {name}\naddress = \"{address}\"\npath = \"/health\"\n\
             interval = \"300ms\""
        )
        .unwrap();
    }
    let mut pop = Pop::new(3);
    open(&pop);
    pop.start_with(&origins);
    pop.wait_for(Up, 5, TIMEOUT);
    let agent = &pop.agents[0];
    let url = url(agent);
    browser.go(&url);
    browser.wait(
        "document.getElementById('show-up')?.textContent === '● 5 up'",
        TIMEOUT,
    );
    browser.wait(
        "document.querySelectorAll('#members tbody tr').length === 3",
        TIMEOUT,
    );
    assert_eq!(
        browser.run("return location.hash"),
        "",
        "the key is not in sight"
    );

    // The page updates without a reload.
    farm.set_fault(0..1, OriginFault::Status(503)).unwrap();
    pop.wait_for(Down, 1, TIMEOUT);
    let turned = Instant::now();
    browser.wait(
        "document.querySelector('#list tbody')?.textContent.includes('bad_status')",
        TIMEOUT,
    );
    eprintln!(
        "a transition was on the page {:?} after all tables had it",
        turned.elapsed()
    );
    browser.wait(
        "document.querySelector('#events li')?.textContent.includes('down')",
        TIMEOUT,
    );
    let name = browser.run("return document.querySelector('#list button').textContent");
    assert_eq!(name, HOSTILE[0]);

    // Use only the keyboard to search, move to the map and open an origin.
    browser.type_keys("/");
    assert_eq!(browser.run("return document.activeElement.id"), "search");
    browser.type_keys("shop");
    browser.wait(
        "document.getElementById('shown').textContent.startsWith('1 of 5')",
        TIMEOUT,
    );
    browser.run("document.getElementById('search').value = ''; find('')");
    browser.run("document.getElementById('map').focus()");
    browser.type_keys("\u{E014}\u{E012}");
    let under = browser.run("return document.getElementById('under').textContent");
    assert!(under.as_str().unwrap().starts_with(HOSTILE[0]), "{under}");
    browser.type_keys("\u{E007}");
    browser.wait(
        "document.getElementById('record').open \
         && document.getElementById('record-body').textContent.includes('runbook')",
        TIMEOUT,
    );
    let record = browser.run("return document.getElementById('record').innerText");
    let record = record.as_str().unwrap();
    assert!(
        record.contains(HOSTILE[0])
            && record.contains("/usr/share/doc/watchfire/operations/runbook.md"),
        "{record}"
    );
    browser.type_keys("\u{E00C}");
    browser.wait("!document.getElementById('record').open", TIMEOUT);

    // The page also shows overrides.
    agent.cli_ok(&["freeze", "--why", "<b>works</b>"]);
    agent.cli_ok(&["origin", "down", "shop-1", "--why", "<i>disks</i>"]);
    browser.wait(
        "document.getElementById('alarms').innerText.includes('<b>works</b>')",
        TIMEOUT,
    );
    browser.wait(
        "document.getElementById('given').innerText.includes('<i>disks</i>')",
        TIMEOUT,
    );
    agent.cli_ok(&["unfreeze"]);
    browser.wait(
        "/^POOL: <script>[^\\n]*$/.test(document.getElementById('alarms').innerText)",
        TIMEOUT,
    );
    assert_quiet(&browser, &url);
    keep(&browser, "page-5.webp");

    // The page reports that the agent has stopped, and then that it has returned.
    pop.agents[0].kill();
    browser.wait(
        "document.getElementById('link').textContent.startsWith('No response')",
        TIMEOUT,
    );
    pop.agents[0].start();
    browser.wait(
        "document.getElementById('link').textContent === 'Live'",
        TIMEOUT,
    );
}

#[test]
fn twenty_thousand_origins_are_shown_searched_and_served_quickly() {
    let Some(browser) = Browser::start(true) else {
        return;
    };
    let farm = start_farm(100);
    farm.set_fault(0..3, OriginFault::Status(503)).unwrap();
    // Many origins share each check, so that the cost depends on the origins and not on probing.
    let mut origins = String::from("[defaults]\npath = \"/health\"\ninterval = \"1s\"\n");
    for n in 0..MANY {
        let address = match n % 500 {
            499 => "169.254.169.254:80".to_owned(),
            _ => farm.address(n % 100).to_string(),
        };
        writeln!(
            origins,
            "[[origin]]\nname = \"tenant-{}.shop-{n}\"\naddress = \"{address}\"",
            n % 37
        )
        .unwrap();
    }
    let mut pop = Pop::new(1);
    open(&pop);
    let agent = &mut pop.agents[0];
    let metrics = agent.serve_metrics("");
    agent.write_origins(&origins);
    agent.start();
    pop.wait_for(Down, MANY as usize / 100 * 3, TIMEOUT);
    let agent = &pop.agents[0];
    let url = url(agent);
    let went = Instant::now();
    browser.go(&url);
    browser.wait(
        "document.getElementById('show-up')?.textContent === '● 19360 up' \
         && document.getElementById('show-down').textContent === '✕ 600 down' \
         && document.getElementById('show-unknown').textContent === '? 40 unknown'",
        TIMEOUT,
    );
    eprintln!(
        "the page shows {MANY} origins {:?} after it was asked for",
        went.elapsed()
    );
    let drawn = browser.run(
        "const began = performance.now(); find('tenant-3.*'); find('');
         return performance.now() - began",
    );
    eprintln!("it searches twice in {drawn} ms");
    browser.run("find('tenant-7.*')");
    browser.wait(
        "document.getElementById('shown').textContent.startsWith('541 of 20000')",
        TIMEOUT,
    );
    browser.run("find('')");
    // The map must have painted pixels for the origins.
    let inked = browser.run(
        "const map = document.getElementById('map');
         const ink = map.getContext('2d').getImageData(0, 0, map.width, map.height).data;
         let drawn = 0; for (let at = 3; at < ink.length; at += 4) drawn += ink[at] > 0;
         return drawn",
    );
    assert!(inked.as_u64().unwrap() > 2 * u64::from(MANY), "{inked}");
    keep(&browser, "page-20000.webp");
    farm.clear_fault(0..3).unwrap();
    browser.wait(
        "document.getElementById('show-down').textContent === '✕ 0 down'",
        TIMEOUT,
    );
    assert_quiet(&browser, &url);

    // Measure the latency of the page's data request.
    let (base, key) = url.split_once('#').unwrap();
    let before = late(metrics);
    let stalls = watchfire_testkit::StallMeter::start();
    let fetch = |_| {
        let (start, queued_before) = (Instant::now(), agent.run_queue_time());
        let (took, bytes) = fetch_screen(base, key);
        // The request is CPU-bound, so competing processes delay it even without a stall.
        let queued = agent.run_queue_time().saturating_sub(queued_before);
        let excluded = queued.max(stalls.stalled_since(start));
        (took.saturating_sub(excluded), bytes)
    };
    let mut times: Vec<(Duration, u64)> = (0..100).map(fetch).collect();
    times.sort_unstable();
    let (p50, p99, bytes) = (times[49].0, times[98].0, times[98].1);
    eprintln!("all of {MANY} origins: p50 {p50:?}, p99 {p99:?}, {bytes} bytes");
    // The bound is for an unoptimized build.
    assert!(p99 < Duration::from_millis(1_000), "{p99:?}");

    // `top` shows the same number of origins.
    let top = agent.text(&["top", "--once"]);
    assert!(top.contains("20000 origins"), "{top}");
    let after = late(metrics);
    eprintln!(
        "of {} probes meanwhile {} began more than 5 ms late",
        after.1 - before.1,
        after.0 - before.0
    );
}

/// Returns the number of probes that started more than 5 ms late, and the total number.
fn late(metrics: std::net::SocketAddr) -> (u64, u64) {
    let page = scrape(metrics, "text/plain");
    let value = |series: &str| -> u64 {
        let series = format!("watchfire_probe_lateness_seconds_{series}");
        let line = page.lines().find(|line| line.starts_with(&series));
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    };
    let all = value("count");
    (all - value("bucket{le=\"0.005\""), all)
}

/// Fetches `/v1/screen`, and returns the latency and the size of the response.
fn fetch_screen(base: &str, key: &str) -> (Duration, u64) {
    let format = "%{http_code} %{time_total} %{size_download}";
    let mut curl = Command::new("curl");
    curl.args(["-s", "-o", "/dev/null", "-w", format]);
    curl.args(["-H", &format!("Authorization: Bearer {key}")]);
    let text = watchfire_testkit::run_ok(curl.arg(format!("{base}v1/screen")));
    let words: Vec<&str> = text.split(' ').collect();
    assert_eq!(words[0], "200", "{text}");
    let seconds: f64 = words[1].parse().unwrap();
    (Duration::from_secs_f64(seconds), words[2].parse().unwrap())
}

fn toml_text(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
