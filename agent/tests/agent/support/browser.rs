//! Controls headless Chromium through chromedriver's WebDriver API.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

/// A browser window with its own profile, which closes when it is dropped.
pub(crate) struct Browser {
    driver: Child,
    base: String,
    session: String,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Starts the browser. If chromedriver is not installed, reports a skip and returns `None`.
    pub(crate) fn start(dark: bool) -> Option<Self> {
        if !watchfire_testkit::has_program("chromedriver") {
            return None;
        }
        let mut driver = Command::new("chromedriver")
            .arg("--port=0")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // chromedriver prints its port when it is listening.
        let stdout = BufReader::new(driver.stdout.take().expect("its output is a pipe"));
        let mut lines = stdout.lines().map_while(Result::ok);
        let port: u16 = lines
            .find_map(|line| {
                let port = line.split_once("successfully on port ")?.1;
                port.trim_end_matches('.').parse().ok()
            })
            .expect("chromedriver prints its port");
        // Drain the remaining output, so that chromedriver never blocks on the pipe.
        std::thread::spawn(move || lines.for_each(drop));
        let profile = tempfile::tempdir().unwrap();
        let mut args = vec![
            "--headless".to_owned(),
            "--no-sandbox".to_owned(),
            "--disable-gpu".to_owned(),
            "--disable-dev-shm-usage".to_owned(),
            "--disable-quic".to_owned(),
            "--no-first-run".to_owned(),
            "--disable-background-networking".to_owned(),
            "--disable-component-update".to_owned(),
            "--disable-sync".to_owned(),
            "--window-size=1280,900".to_owned(),
            format!("--user-data-dir={}", profile.path().display()),
        ];
        if dark {
            args.push("--force-dark-mode".to_owned());
        }
        let mut browser = Self {
            driver,
            base: format!("http://127.0.0.1:{port}"),
            session: String::new(),
            _profile: profile,
        };
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": args },
            "goog:loggingPrefs": { "browser": "ALL", "performance": "ALL" },
        } } });
        let made = browser.call("POST", "/session", &wanted);
        let id = made["sessionId"].as_str();
        browser.session = format!(
            "/session/{}",
            id.unwrap_or_else(|| panic!("no session: {made}"))
        );
        let scheme = if dark { "dark" } else { "light" };
        browser.devtools(
            "Emulation.setEmulatedMedia",
            &json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
        );
        Some(browser)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let mut curl = Command::new("curl")
            .args(["-s", "-X", method, "-H", "content-type: application/json"])
            .args(["--max-time", "60", "-d", "@-"])
            .arg(format!("{}{path}", self.base))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let text = body.to_string();
        curl.stdin
            .take()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
        let output = curl.wait_with_output().unwrap();
        let answer: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{method} {path}: {error}: {output:?}"));
        answer["value"].clone()
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let answer = self.call("POST", &format!("{}{path}", self.session), body);
        assert!(answer.get("error").is_none(), "{path}: {answer}");
        answer
    }

    pub(crate) fn go(&self, url: &str) {
        self.post("/url", &json!({ "url": url }));
    }

    /// Opens a tab that has no opener, and switches to it.
    pub(crate) fn open_tab(&self) {
        let tab = self.post("/window/new", &json!({ "type": "tab" }));
        self.post("/window", &json!({ "handle": tab["handle"] }));
    }

    /// Runs `script` as a function body in the page, and returns its result.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until `expression` is true in the page.
    pub(crate) fn wait(&self, expression: &str, timeout: Duration) {
        let began = Instant::now();
        while self.run(&format!("return Boolean({expression})")) != true {
            assert!(
                began.elapsed() < timeout,
                "not {expression}:\n{}\n{:?}",
                self.run("return document.body.innerText"),
                self.take_console_messages()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Types `keys` into the focused element.
    pub(crate) fn type_keys(&self, keys: &str) {
        let actions: Vec<Value> = keys
            .chars()
            .flat_map(|key| {
                ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key.to_string() }))
            })
            .collect();
        let source = json!({ "type": "key", "id": "keyboard", "actions": actions });
        self.post("/actions", &json!({ "actions": [source] }));
    }

    fn devtools(&self, command: &str, params: &Value) -> Value {
        self.post(
            "/goog/cdp/execute",
            &json!({ "cmd": command, "params": params }),
        )
    }

    /// Sets the page's time zone to the IANA zone `name`, and its locale to American English.
    pub(crate) fn set_time_zone(&self, name: &str) {
        self.devtools(
            "Emulation.setTimezoneOverride",
            &json!({ "timezoneId": name }),
        );
        self.devtools("Emulation.setLocaleOverride", &json!({ "locale": "en-US" }));
    }

    /// Sets the size of the viewport, in CSS pixels.
    pub(crate) fn resize(&self, width: u32, height: u32) {
        let metrics =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
    }

    /// Returns the console messages since the previous call.
    pub(crate) fn take_console_messages(&self) -> Vec<String> {
        let entries = self.post("/se/log", &json!({ "type": "browser" }));
        let entries = entries.as_array().unwrap().iter();
        entries
            .map(|it| it["message"].as_str().unwrap().to_owned())
            // The browser's initial page logs a message if its fonts load slowly.
            .filter(|message| !message.starts_with("chrome:"))
            .collect()
    }

    /// Returns the URLs that the page has requested since the previous call.
    pub(crate) fn take_requested_urls(&self) -> Vec<String> {
        let entries = self.post("/se/log", &json!({ "type": "performance" }));
        let entries = entries.as_array().unwrap().iter();
        let messages = entries.map(|it| {
            let message: Value = serde_json::from_str(it["message"].as_str().unwrap()).unwrap();
            message["message"].clone()
        });
        messages
            .filter(|it| it["method"] == "Network.requestWillBeSent")
            // Ignore the requests of the browser's initial page.
            .filter(|it| {
                let page = it["params"]["documentURL"].as_str();
                !page.is_some_and(|page| page.starts_with("chrome:"))
            })
            .map(|it| it["params"]["request"]["url"].as_str().unwrap().to_owned())
            .collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !self.session.is_empty() && !std::thread::panicking() {
            self.call("DELETE", &self.session, &json!({}));
        }
        // Chromium exits with chromedriver.
        super::signal(&self.driver, nix::sys::signal::Signal::SIGTERM);
        let _ = self.driver.wait();
    }
}
