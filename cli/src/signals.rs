//! Handles SIGINT (Ctrl-C), SIGTERM and SIGHUP. The first signal requests a clean stop, and the second
//! exits immediately. SIGHUP never counts as the second, because a lost terminal sends it twice.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// The signal that asked the process to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    Interrupt,
    Terminate,
    Hangup,
}

impl StopSignal {
    /// Returns the conventional exit status for this signal.
    pub fn exit_code(self) -> u8 {
        match self {
            StopSignal::Interrupt => 130,
            StopSignal::Terminate | StopSignal::Hangup => 143,
        }
    }
}

/// A handle with which a command waits for the first stop signal.
#[derive(Clone)]
pub struct Signals {
    first: watch::Receiver<Option<StopSignal>>,
}

impl Signals {
    /// Waits for the first signal.
    pub async fn wait_for_stop(&mut self) -> StopSignal {
        match self.first.wait_for(Option::is_some).await.map(|stop| *stop) {
            Ok(Some(stop)) => stop,
            // The listener is dropped only when the process exits.
            _ => std::future::pending().await,
        }
    }

    /// Waits for a stop signal or, if `with_stdin` is set, for stdin to close. Returns the exit
    /// status.
    pub async fn stop_or_stdin(&mut self, with_stdin: bool) -> u8 {
        tokio::select! {
            stop = self.wait_for_stop() => stop.exit_code(),
            () = wait_for_stdin_eof(), if with_stdin => 0,
        }
    }
}

/// Waits until stdin is closed. With a pipe, this detects the exit of the parent process, even by
/// kill -9.
async fn wait_for_stdin_eof() {
    let (ended, wait) = tokio::sync::oneshot::channel();
    // Use a detached thread, so that a blocked read does not delay the runtime's shutdown.
    std::thread::spawn(move || {
        let mut stdin = io::stdin().lock();
        let mut buffer = [0; 64];
        while let Ok(1..) = io::Read::read(&mut stdin, &mut buffer) {}
        let _ = ended.send(());
    });
    let _ = wait.await;
}

/// Receives the stop signals from the operating system. Owned and polled by `main`.
pub struct SignalListener {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`.
    hangup: Option<Signal>,
    first: watch::Sender<Option<StopSignal>>,
}

/// Installs the handlers for the stop signals.
pub fn install_handlers() -> io::Result<(SignalListener, Signals)> {
    let (sender, receiver) = watch::channel(None);
    let listener = SignalListener {
        interrupt: signal(SignalKind::interrupt())?,
        terminate: signal(SignalKind::terminate())?,
        hangup: (!is_hangup_ignored())
            .then(|| signal(SignalKind::hangup()))
            .transpose()?,
        first: sender,
    };
    Ok((listener, Signals { first: receiver }))
}

/// Returns whether the process was started with SIGHUP ignored, which a handler would override.
/// Without `/proc` that is unknown, and only a process whose output is a terminal handles SIGHUP.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    match mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()) {
        Some(mask) => mask & 1 << (SignalKind::hangup().as_raw_value() - 1) != 0,
        None => !io::IsTerminal::is_terminal(&io::stdout()),
    }
}

impl SignalListener {
    /// Passes the first signal to the running command, and returns when a second signal arrives.
    pub async fn wait_for_second(mut self) -> StopSignal {
        let first = self.next().await;
        self.first.send_replace(Some(first));
        self.hangup = None;
        self.next().await
    }

    async fn next(&mut self) -> StopSignal {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            Some(()) = hangup => StopSignal::Hangup,
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }
}
