//! Tests the status page in a real browser, with few and with many origins. Origin names that
//! contain markup must stay text, and the page must send requests only to its own agent.

use std::fmt::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::browser::Browser;
use crate::support::{Pop, scrape, start_farm, write_secret};
use serde_json::json;
use watchfire_origin::OriginFault;
use watchfire_table::TableVerdict::{Down, Up};

mod incidents;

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

/// Replaces the text of the search field.
fn search(browser: &Browser, query: &str) {
    browser.run(&format!(
        "const field = document.getElementById('search');
         field.value = '{query}';
         field.dispatchEvent(new Event('input'))"
    ));
}

/// Waits until the element that `selector` selects has text that matches the regular expression.
fn wait_for_text(browser: &Browser, selector: &str, pattern: &str) {
    browser.wait(
        &format!("/{pattern}/.test(document.querySelector('{selector}')?.innerText)"),
        TIMEOUT,
    );
}

/// Asserts that the first origin is Down and visible, and that the page needs no horizontal scrolling.
fn assert_failure_is_on_the_first_screen(browser: &Browser) {
    let layout = browser.run(
        "const row = document.querySelector('#list tbody tr'), page = document.documentElement;
         return [row.innerText.includes('down'), row.getBoundingClientRect().bottom < innerHeight,
                 page.scrollWidth <= page.clientWidth]",
    );
    assert_eq!(layout, json!([true, true, true]));
}

#[test]
fn pools_outages_and_explanations_are_shown_and_have_links() {
    let Some(browser) = Browser::start(false) else {
        return;
    };
    let names = [
        "api/s1",
        "api/s2",
        "api/s3",
        "images/s1",
        "images/s2",
        "search/s[1]",
        "search/s1",
        "shop/s1",
        "shop/s2",
        "shop/s3",
        "shop/s4",
    ];
    let farm = start_farm(11);
    let mut origins = String::from("[defaults]\npath = \"/health\"\ninterval = \"300ms\"\n");
    for (index, name) in (0..).zip(names) {
        let address = farm.address(index);
        writeln!(
            origins,
            "[[origin]]\nname = \"{name}\"\naddress = \"{address}\""
        )
        .unwrap();
    }
    let mut pop = Pop::new(3);
    open(&pop);
    pop.start_with(&origins);
    pop.wait_for(Up, names.len(), TIMEOUT);
    let agent = &pop.agents[0];
    let url = url(agent);
    browser.go(&url);
    farm.set_fault(5..6, OriginFault::Status(503)).unwrap();
    farm.set_fault(8..9, OriginFault::Status(503)).unwrap();
    pop.wait_for(Down, 2, TIMEOUT);
    agent.cli_ok(&["origin", "drain", "api/s3", "--why", "kernel update"]);
    let pools = "search: 1 of 2[^]*api: 2 of 3[^]*shop: 3 of 4[^]*images: 2 of 2";
    wait_for_text(&browser, "#pools", pools);

    // One failed origin is an outage of that origin, and a partial outage of its pool.
    browser.wait(
        "['#list tr:first-child .failed', '#pools tr:first-child .partial', '#pools .drained']
           .every((it) => document.querySelector(it))
         && !document.querySelector('#pools .failed, #pools tr:last-child .partial')",
        TIMEOUT,
    );

    // The duration counts up while no origin changes.
    let read_duration = "document.querySelector('#list .age').textContent";
    for _ in 0..2 {
        let shown = browser.run(&format!("return {read_duration}"));
        browser.wait(&format!("{read_duration} !== {shown}"), TIMEOUT);
    }
    browser.resize(390, 700);
    assert_failure_is_on_the_first_screen(&browser);
    browser.resize(1280, 800);

    // A pool's name starts a search, and an origin's name opens its dialog. The URL restores both.
    browser.run("document.querySelector('#pools button').click()");
    browser.run("document.querySelector('#list button').click()");
    let link = browser.run("return location.href");
    let (base, _) = url.split_once('#').unwrap();
    assert_eq!(
        link,
        format!("{base}?q=search%2F*&origin=search%2Fs%5B1%5D")
    );
    browser.go(link.as_str().unwrap());
    wait_for_text(&browser, "#shown", "^2 of 11");
    wait_for_text(
        &browser,
        "#record-body",
        r"down\t.*ongoing\tbad_status \(.*503.*\)\tall",
    );

    // The dialog has the headline and the fields that `why` prints.
    let why = agent.cli_ok(&["why", "search/s[1]"]);
    let shown = browser.run(
        "return [...document.querySelectorAll('.headline, #record dt')].map((it) => it.textContent)",
    );
    let printed = Vec::from_iter(why.lines().take_while(|line| !line.is_empty()));
    assert_eq!(shown[0], printed[0]);
    assert_eq!(
        shown.as_array().unwrap().len(),
        printed.len(),
        "{shown}\n{why}"
    );
    for (label, line) in shown.as_array().unwrap().iter().zip(printed) {
        assert!(
            line.trim_start().starts_with(label.as_str().unwrap()),
            "{shown}\n{why}"
        );
    }

    // The open dialog follows the recovery.
    farm.clear_fault(5..6).unwrap();
    wait_for_text(&browser, ".headline", " is up: ");
    wait_for_text(&browser, "#record-body", r"down\t[^,\t]* m?s\tbad_status");
    browser.type_keys("\u{E00C}");
    browser.wait("location.search === '?q=search%2F*'", TIMEOUT);
    assert_quiet(&browser, &url);
}

#[test]
fn times_are_local_and_bars_show_only_what_was_recorded() {
    let Some(browser) = Browser::start(false) else {
        return;
    };
    let mut pop = Pop::new(1);
    open(&pop);
    pop.start_with("");
    browser.set_time_zone("America/New_York");
    browser.go(&url(&pop.agents[0]));
    let times = browser.run(
        "return import('/time.js').then(({ formatTime, localizeTimes, setAgentTime }) => {
           setAgentTime(Date.parse('2026-01-31T06:00:00Z'));
           const times = ['2026-01-31T05:00:00Z', '2026-01-31T04:59:59Z', '2025-07-31T16:00:00Z'];
           return [...times.map((it) => formatTime(Date.parse(it))), localizeTimes('until 2026-01-31T07:00:00Z')];
         })",
    );
    assert_eq!(
        times,
        json!([
            "00:00:00 EST",
            "2026-01-30 23:59:59 EST",
            "2025-07-31 12:00:00 EDT",
            "until 02:00:00 EST"
        ])
    );

    // The record begins at noon. The two origins of a pool fail from 14 to 16 and from 15 to 17 o'clock.
    let bars = browser.run(
        "return Promise.all([import('/history.js'), import('/timeline.js')]).then(([{ findRecord, indexReport }, { drawPool }]) => {
           const hour = 3600000;
           const outage = (origin, from, to) => ({ origin, pool: 'shop', kind: 'down', start_ms: from * hour, end_ms: to * hour - 1 });
           const draw = (omitted) => {
             const report = {
               until_ms: 24 * hour, recorded: [{ start_ms: 12 * hour, end_ms: 24 * hour }], truncated: [],
               outages: [outage('shop/a', 14, 16), outage('shop/b', 15, 17)], outages_omitted: omitted,
               origins: [], origins_omitted: 0, pools: [{ name: 'shop', outages: 2 + omitted, downtime_ms: hour, availability: 11 / 12 }],
             };
             const [bar, availability] = drawPool(findRecord(indexReport(report, 10), 'pools', 'shop'), { name: 'shop', size: 2, counts: [0, 2, 0, 0] });
             const describe = (it) => `${it.classList} ${it.getAttribute('x') / 4}+${it.getAttribute('width') / 4}`;
             return [...[...bar.querySelectorAll('rect')].map(describe), availability].join(', ');
           };
           return [draw(0), draw(1)];
         })",
    );
    let outages = "partial 14+1, failed 15+1, partial 16+1, 91.66 %";
    assert_eq!(bars[0], format!("healthy 12+12, {outages}"));
    assert_eq!(bars[1], outages, "an omitted outage may lie anywhere");

    // No agent ran from 2 to 20 o'clock, while an origin stayed Down.
    let bar = browser.run(
        "return import('/timeline.js').then(({ drawOrigin }) => {
           const hour = 3600000, recorded = [[0, 2], [20, 24]].map(([from, to]) => ({ start_ms: from * hour, end_ms: to * hour - 1 }));
           const outages = [{ origin: 'a', kind: 'down', start_ms: hour, end_ms: null }];
           const [bar] = drawOrigin({ report: { until_ms: 24 * hour, recorded }, outages, isComplete: true }, {});
           return [...bar.querySelectorAll('.failed')].map((it) => [it.getAttribute('x') / 4, it.getAttribute('width') / 4]);
         })",
    );
    assert_eq!(bar, json!([[1, 1], [20, 4]]));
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
    search(&browser, "");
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
    for (width, height) in [(390, 700), (1280, 800)] {
        browser.resize(width, height);
        assert_failure_is_on_the_first_screen(&browser);
    }
    // Bars appear for failing origins, and for healthy ones.
    browser.wait("document.querySelector('#list .failed')", TIMEOUT);
    search(&browser, "is:up");
    browser.wait(
        "document.querySelector('#list .healthy') && !document.querySelector('#list .failed')",
        TIMEOUT,
    );
    search(&browser, "tenant-7.*");
    browser.wait(
        "document.getElementById('shown').textContent.startsWith('541 of 20000')",
        TIMEOUT,
    );
    search(&browser, "");
    // The map must have painted pixels for the origins.
    browser.wait("document.getElementById('map').height > 300", TIMEOUT);
    let inked = browser.run(
        "const map = document.getElementById('map');
         const ink = map.getContext('2d').getImageData(0, 0, map.width, map.height).data;
         let drawn = 0; for (let at = 3; at < ink.length; at += 4) drawn += ink[at] > 0;
         return drawn",
    );
    assert!(inked.as_u64().unwrap() > 2 * u64::from(MANY), "{inked}");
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
