//! Turns the signals that end a benchmark into a call.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Calls `on_signal` on another thread for the first SIGINT or SIGTERM, which no longer ends the
/// process. A further signal does, if it arrives at least a second later.
pub(super) fn catch_stop_signals(on_signal: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    drop(context);
    let mut wait = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
    };
    let thread = std::thread::Builder::new().name("signals".to_owned());
    thread.spawn(move || {
        wait();
        on_signal();
        // timeout(1) sends its signal twice, to the process and to its group.
        let first = std::time::Instant::now();
        while first.elapsed().as_secs() < 1 {
            wait();
        }
        std::process::exit(2);
    })?;
    Ok(())
}
