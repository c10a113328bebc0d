//! Handles SIGINT (Ctrl-C) and SIGTERM. The first signal requests a clean stop, and the second
//! exits immediately.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// The signal that asked the process to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    Interrupt,
    Terminate,
}

impl StopSignal {
    /// Returns the conventional exit status for this signal.
    pub fn exit_code(self) -> u8 {
        match self {
            StopSignal::Interrupt => 130,
            StopSignal::Terminate => 143,
        }
    }
}

/// A handle with which a command waits for the first stop signal.
#[derive(Clone)]
pub struct Signals {
    first: watch::Receiver<Option<StopSignal>>,
}

impl Signals {
    /// Waits for the first SIGINT or SIGTERM.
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

/// Receives SIGINT and SIGTERM from the operating system. Owned and polled by `main`.
pub struct SignalListener {
    interrupt: Signal,
    terminate: Signal,
    first: watch::Sender<Option<StopSignal>>,
}

/// Installs the handlers for SIGINT and SIGTERM.
pub fn install_handlers() -> io::Result<(SignalListener, Signals)> {
    let (sender, receiver) = watch::channel(None);
    let listener = SignalListener {
        interrupt: signal(SignalKind::interrupt())?,
        terminate: signal(SignalKind::terminate())?,
        first: sender,
    };
    Ok((listener, Signals { first: receiver }))
}

impl SignalListener {
    /// Passes the first signal to the running command, and returns when a second signal arrives.
    pub async fn wait_for_second(mut self) -> StopSignal {
        let first = self.next().await;
        self.first.send_replace(Some(first));
        self.next().await
    }

    async fn next(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }
}
