//! `watchfire top`: a live view of the POP in the terminal.
//!
//! Three helper threads poll the agent, read the keyboard and wait for signals. The main thread
//! owns the [`Model`], and redraws the screen after each batch of events.

mod filter;
#[cfg(test)]
mod fixtures;
mod model;
mod names;
mod origin;
mod view;

use std::io::{self, IsTerminal as _};
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::Args;
use crossbeam::channel::{Receiver, Sender, bounded};
use nix::sys::signal::{SigSet, Signal};
use ratatui::backend::{Backend as _, TestBackend};
use ratatui::crossterm::event::{self, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::{DefaultTerminal, Terminal};
use watchfire_api::{AdminCall, Screen, ScreenQuery, WhyDetails, WhyQuery, call_agent};

use self::model::{Model, UiAction, UiEvent};
use self::view::draw_screen;
use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::why;

/// The maximum number of events that are queued for the main loop. Senders block while the queue is
/// full.
const EVENT_QUEUE_CAPACITY: usize = 64;

/// The delay before a failed request to the agent is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The width and height of the output, in characters, if standard output is not a terminal.
const DEFAULT_FRAME_SIZE: (u16, u16) = (100, 40);

#[derive(Args)]
#[command(
    after_help = "Press / to search. An origin must match all search terms:\n  \
                  shop            The origin's name contains \"shop\".\n  \
                  shop-*          The origin's name matches the pattern.\n  \
                  owner:edge-1    The member edge-1 probes the origin.\n  \
                  reason:timeout  The reason for the origin's verdict contains \
                  \"timeout\".\n  \
                  is:down         The origin has this verdict or flag."
)]
pub(super) struct Options {
    /// Print one screen and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    client: ClientOptions,
}

/// A message from a helper thread to the main loop of `watchfire top`.
enum LoopEvent {
    Event(UiEvent),
    /// The screen must be redrawn, for example because the terminal was resized.
    Redraw,
    /// The process received a signal that terminates it.
    Signal(Signal),
    /// A helper thread failed, and the program must exit with this error message.
    Fatal(String),
}

/// A guard that notifies the main loop if its thread panics. By then, the panic hook has restored
/// the terminal and printed the panic message.
struct PanicNotifier(Sender<LoopEvent>);

impl Drop for PanicNotifier {
    fn drop(&mut self) {
        if thread::panicking() {
            let event = LoopEvent::Fatal("a thread panicked".to_owned());
            let _ = self.0.send(event);
        }
    }
}

pub(super) fn run_top_command(options: &Options) -> Result<(), Failure> {
    let socket = options.client.agent.resolve_socket_path()?;
    if options.client.format.json {
        let call = AdminCall::Screen(ScreenQuery::default());
        return print_json(&call_agent::<serde_json::Value>(&socket, &call)?);
    }
    let is_screen = io::stdout().is_terminal() && std::env::var("TERM").as_deref() != Ok("dumb");
    if options.once || !is_screen {
        return print_one_frame(&socket);
    }
    // Block the signals before starting any thread, so that only the signal thread receives them.
    let exit_signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGHUP, Signal::SIGINT]);
    exit_signals.thread_block()?;
    let (sender, receiver) = bounded(EVENT_QUEUE_CAPACITY);
    spawn_detached_thread("signals", &sender, move |sender| {
        if let Ok(signal) = exit_signals.wait() {
            let _ = sender.send(LoopEvent::Signal(signal));
        }
    })?;
    // This installs a panic hook that restores the terminal before any thread's panic is printed.
    let mut terminal = ratatui::try_init()?;
    let ended = run_event_loop(&mut terminal, &socket, &sender, &receiver);
    // Dropping the terminal restores the cursor. The `exit` below would skip the destructor.
    drop(terminal);
    ratatui::restore();
    match ended? {
        None => Ok(()),
        // Follow the shell's convention for the exit status of a process that a signal killed.
        Some(signal) => std::process::exit(128 + signal as i32),
    }
}

/// Draws the screen and handles events until the user quits or a signal arrives. Returns that
/// signal, if any.
fn run_event_loop(
    terminal: &mut DefaultTerminal,
    socket: &Path,
    sender: &Sender<LoopEvent>,
    receiver: &Receiver<LoopEvent>,
) -> Result<Option<Signal>, Failure> {
    let feed = socket.to_owned();
    spawn_detached_thread("feed", sender, move |sender| {
        poll_agent_updates(&feed, &sender)
    })?;
    spawn_detached_thread("keys", sender, |sender| forward_terminal_events(&sender))?;
    let mut model = Model::default();
    loop {
        terminal.draw(|frame| draw_screen(&model, frame))?;
        // Handle all queued events before the next redraw.
        for wake in std::iter::once(receiver.recv()?).chain(receiver.try_iter()) {
            match wake {
                LoopEvent::Signal(signal) => return Ok(Some(signal)),
                LoopEvent::Fatal(why) => return Err(Failure::Error(why)),
                LoopEvent::Redraw => {}
                LoopEvent::Event(event) => match model.update(event) {
                    Some(UiAction::Quit) => return Ok(None),
                    Some(UiAction::Details(name)) => {
                        spawn_details_request(socket.to_owned(), name, sender)?
                    }
                    None => {}
                },
            }
        }
    }
}

/// Fetches the agent's current state and prints one screen as plain text.
fn print_one_frame(socket: &Path) -> Result<(), Failure> {
    let screen = call_agent(socket, &AdminCall::Screen(ScreenQuery::default()))?;
    // The process ends after this frame, and freeing many origins takes longer than drawing them.
    let mut model = ManuallyDrop::new(Model::default());
    model.update(UiEvent::Screen(screen));
    let (width, height) = match io::stdout().is_terminal() {
        true => ratatui::crossterm::terminal::size().unwrap_or(DEFAULT_FRAME_SIZE),
        false => DEFAULT_FRAME_SIZE,
    };
    let mut frame = Terminal::new(TestBackend::new(width, height))?;
    frame.draw(|frame| draw_screen(&model, frame))?;
    let size = frame.backend().size()?;
    let cells = frame.backend().buffer().content();
    for row in cells.chunks(usize::from(size.width.max(1))) {
        let line: String = row.iter().map(|cell| cell.symbol()).collect();
        outln!("{}", line.trim_end());
    }
    Ok(())
}

/// Long-polls the agent for changes and sends each response or error to the main loop, until the
/// channel is closed.
fn poll_agent_updates(socket: &Path, sender: &Sender<LoopEvent>) {
    let mut request = ScreenQuery {
        follow: true,
        ..ScreenQuery::default()
    };
    loop {
        let call = AdminCall::Screen(request.clone());
        let (event, pause) = match call_agent::<Screen>(socket, &call) {
            Ok(screen) => {
                request.instance = Some(screen.instance.clone());
                request.version = screen.version;
                request.last = screen.last;
                let pause = Duration::from_millis(screen.again_ms);
                (UiEvent::Screen(Box::new(screen)), pause)
            }
            Err(error) => {
                let error = error.to_string();
                let first = error.lines().next().unwrap_or_default();
                (UiEvent::Lost(first.to_owned()), RETRY_INTERVAL)
            }
        };
        if sender.send(LoopEvent::Event(event)).is_err() {
            return;
        }
        thread::sleep(pause);
    }
}

/// Spawns a thread that fetches the `watchfire why` explanation of the origin `name` and sends it
/// to the main loop.
fn spawn_details_request(
    socket: PathBuf,
    name: String,
    sender: &Sender<LoopEvent>,
) -> io::Result<()> {
    spawn_detached_thread("story", sender, move |sender| {
        let request = WhyQuery {
            origin: name.clone(),
            at_ms: None,
        };
        let lines = match call_agent(&socket, &AdminCall::Why(request)) {
            Ok::<WhyDetails, _>(why) => why::format_details(&why, why::HistoryLimits::ALL),
            Err(error) => error.to_string().lines().map(str::to_owned).collect(),
        };
        let _ = sender.send(LoopEvent::Event(UiEvent::Details(name, lines)));
    })
}

fn forward_terminal_events(sender: &Sender<LoopEvent>) {
    loop {
        let wake = match event::read() {
            Ok(event::Event::Key(key)) if key.kind != KeyEventKind::Release => {
                match translate_key_event(key) {
                    Some(event) => LoopEvent::Event(event),
                    None => continue,
                }
            }
            Ok(_) => LoopEvent::Redraw,
            Err(error) => LoopEvent::Fatal(format!("failed to read keyboard input: {error}")),
        };
        let is_end = matches!(wake, LoopEvent::Fatal(_));
        if sender.send(wake).is_err() || is_end {
            return;
        }
    }
}

/// Returns `None` for a key that `watchfire top` ignores.
fn translate_key_event(key: event::KeyEvent) -> Option<UiEvent> {
    use KeyCode::{Backspace, Char, Down, End, Enter, Esc, Home, PageDown, PageUp, Tab, Up};
    if key.modifiers.contains(KeyModifiers::CONTROL) {
        return (key.code == Char('c')).then_some(UiEvent::Interrupt);
    }
    let moves = matches!(key.code, Up | Down | PageUp | PageDown | Home | End);
    let is_used = moves || matches!(key.code, Tab | Enter | Esc | Backspace | Char(_));
    is_used.then_some(UiEvent::Key(key.code))
}

/// Runs `work` on a detached thread called `name`. If the thread panics, the main loop is notified
/// through `sender`.
fn spawn_detached_thread(
    name: &str,
    sender: &Sender<LoopEvent>,
    work: impl FnOnce(Sender<LoopEvent>) + Send + 'static,
) -> io::Result<()> {
    let sender = sender.clone();
    let thread = thread::Builder::new().name(name.to_owned());
    let notifier = PanicNotifier(sender.clone());
    let work = move || {
        let _notifier = notifier;
        work(sender);
    };
    thread.spawn(work).map(drop)
}
