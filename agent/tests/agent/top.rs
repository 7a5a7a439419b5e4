//! Tests `watchfire top` in a tmux terminal and without a terminal.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, WATCHFIRE, farm_origins, start_farm};
use watchfire_origin::{Farm, OriginFault};
use watchfire_table::TableVerdict::{Down, Up};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A shell in an 80 by 24 terminal of a private tmux server.
struct Terminal {
    socket: String,
}

impl Terminal {
    /// Starts the terminal. If tmux is not installed, reports a skip and returns `None`.
    fn start() -> Option<Self> {
        if !watchfire_testkit::has_program("tmux") {
            return None;
        }
        let terminal = Self {
            socket: format!("watchfire-test-{}", std::process::id()),
        };
        terminal.tmux(&[
            "-f",
            "/dev/null",
            "new-session",
            "-d",
            "-x",
            "80",
            "-y",
            "24",
            "sh",
        ]);
        Some(terminal)
    }

    fn tmux(&self, args: &[&str]) -> String {
        let mut tmux = Command::new("tmux");
        tmux.args(["-u", "-L", &self.socket]).args(args);
        watchfire_testkit::run_ok(tmux.env("LC_ALL", "C.UTF-8").env("PS1", "$ "))
    }

    fn keys(&self, keys: &[&str]) {
        let mut args = vec!["send-keys"];
        args.extend(keys);
        self.tmux(&args);
    }

    /// Types a command line into the shell.
    fn line(&self, text: &str) {
        self.keys(&["-l", text]);
        self.keys(&["Enter"]);
    }

    fn screen(&self) -> String {
        self.tmux(&["capture-pane", "-p"])
    }

    /// Waits until the screen satisfies a condition, and returns the screen.
    fn wait(&self, what: &str, is: impl Fn(&str) -> bool) -> String {
        let began = Instant::now();
        loop {
            let screen = self.screen();
            if is(&screen) {
                return screen;
            }
            assert!(began.elapsed() < TIMEOUT, "not {what}:\n{screen}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn wait_for(&self, part: &str) -> String {
        self.wait(part, |screen| screen.contains(part))
    }

    /// Waits for the shell's prompt, and asserts that the terminal's modes and screen are restored.
    fn wait_for_shell(&self) {
        // Input before the prompt would go to `top`, or be echoed at the wrong position.
        self.wait("a prompt", |screen| {
            matches!(screen.trim_end().lines().last(), Some("$" | "#"))
        });
        self.line("stty -a | grep -c ' icanon.* echo '; echo is-back");
        let screen = self.wait_for("\nis-back");
        assert!(screen.contains("\n1\nis-back"), "{screen}");
        let alternate = self.tmux(&["display-message", "-p", "#{alternate_on}"]);
        assert_eq!(alternate.trim(), "0", "{screen}");
        self.line("clear");
        self.wait("clear", |screen| !screen.contains("is-back"));
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let kill = ["-L", &self.socket, "kill-server"];
        let _ = Command::new("tmux").args(kill).output();
    }
}

fn top(agent: &Agent) -> String {
    format!("{WATCHFIRE} top --config {}", agent.config().display())
}

fn pop(farm: &Farm) -> Pop {
    let keys = "path = \"/health\"\ninterval = \"300ms\"";
    let origins = farm_origins(farm, 4, "shop-", keys);
    let mut pop = Pop::new(2);
    pop.start_with(&origins);
    pop.wait_for(Up, 4, TIMEOUT);
    pop
}

#[test]
fn top_follows_the_pop_and_restores_the_terminal() {
    let Some(terminal) = Terminal::start() else {
        return;
    };
    let farm = start_farm(4);
    let mut pop = pop(&farm);
    let line = format!("{}; echo status $?", top(&pop.agents[0]));
    terminal.line(&line);
    terminal.wait_for("4 origins:  ● 4 up");
    terminal.wait_for("node-1");
    terminal.wait_for("live");

    // The screen updates without input.
    farm.set_fault(2..3, OriginFault::Status(503)).unwrap();
    pop.wait_for(Down, 1, TIMEOUT);
    terminal.wait_for("up -> ✕ down");
    terminal.wait_for("> shop-2");
    terminal.keys(&["Enter"]);
    let story = terminal.wait_for("runbook");
    assert!(
        story.contains("shop-2") && story.contains("bad_status"),
        "{story}"
    );
    terminal.keys(&["Escape"]);
    terminal.wait_for("MEMBER");
    terminal.keys(&["/"]);
    terminal.keys(&["-l", "shop-1"]);
    terminal.wait_for("search: shop-1_");
    terminal.keys(&["Enter"]);
    terminal.wait_for("> shop-1");
    terminal.keys(&["Escape"]);
    pop.agents[1].cli_ok(&["freeze", "--why", "works"]);
    terminal.wait_for("FROZEN: by");
    pop.agents[1].cli_ok(&["unfreeze"]);
    terminal.wait("thawed", |screen| !screen.contains("FROZEN"));

    // Resize the terminal.
    terminal.tmux(&["resize-window", "-x", "120", "-y", "40"]);
    terminal.wait("wider", |screen| {
        screen.lines().any(|it| it.chars().count() > 90)
    });

    // `top` reports that the agent has stopped, and waits for it.
    pop.agents[0].kill();
    terminal.wait_for("DISCONNECTED since");
    pop.agents[0].start();
    terminal.wait_for("live");
    terminal.keys(&["q"]);
    terminal.wait_for("status 0");
    terminal.wait_for_shell();

    // A signal also restores the terminal.
    terminal.line(&line);
    terminal.wait_for("live");
    let shell = terminal.tmux(&["display-message", "-p", "#{pane_pid}"]);
    let child = Command::new("pgrep").args(["-P", shell.trim()]).output();
    let child = String::from_utf8(child.unwrap().stdout).unwrap();
    let child = nix::unistd::Pid::from_raw(child.trim().parse().unwrap());
    nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGTERM).unwrap();
    terminal.wait_for("status 143");
    terminal.wait_for_shell();
}

#[test]
fn where_there_is_no_terminal_one_frame_is_printed() {
    let farm = start_farm(4);
    let pop = pop(&farm);
    let agent = &pop.agents[0];
    let output = agent.cli(&["top"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.contains("● 4 up"), "{text}");
    assert!(
        !text.contains('\u{1b}') && text.contains("node-1"),
        "{text}"
    );
    let output = agent.cli(&["top", "--json"]);
    let all: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(all["origins"]["name"].as_array().unwrap().len(), 4);
    assert_eq!(all["pop"]["members"].as_array().unwrap().len(), 2);
    let mut pop = pop;
    pop.agents[0].kill();
    let output = pop.agents[0].cli(&["top", "--once"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("check that the agent is running"));
}
