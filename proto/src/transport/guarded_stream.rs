//! A TCP stream that another task can close, and that limits what an unauthenticated peer can send.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

type Signal = Pin<Box<WaitForCancellationFutureOwned>>;

pub(super) struct GuardedStream {
    stream: TcpStream,
    closed: Signal,
    /// The bytes that may still be read, and the signal that lifts this limit.
    budget: Option<(usize, Signal)>,
    _signals_drop: DropGuard,
}

impl GuardedStream {
    /// Cancelling `closed` makes all I/O fail. Dropping the stream cancels it.
    pub(super) fn new(stream: TcpStream, closed: &CancellationToken) -> GuardedStream {
        GuardedStream {
            stream,
            closed: Box::pin(closed.clone().cancelled_owned()),
            budget: None,
            _signals_drop: closed.clone().drop_guard(),
        }
    }

    /// Suspends reading after `bytes` until `authenticated` is cancelled.
    pub(crate) fn limit_until(&mut self, bytes: usize, authenticated: &CancellationToken) {
        self.budget = Some((bytes, Box::pin(authenticated.clone().cancelled_owned())));
    }

    fn open_stream(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        match self.closed.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the peer has no valid credentials",
            )),
            Poll::Pending => Ok(Pin::new(&mut self.stream)),
        }
    }
}

impl AsyncRead for GuardedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.open_stream(context)?;
        this.budget
            .take_if(|(_, authenticated)| authenticated.as_mut().poll(context).is_ready());
        let stream = Pin::new(&mut this.stream);
        match &mut this.budget {
            None => stream.poll_read(context, buffer),
            Some((0, _)) => Poll::Pending,
            Some((left, _)) => {
                let mut allowed =
                    ReadBuf::new(buffer.initialize_unfilled_to(buffer.remaining().min(*left)));
                let polled = stream.poll_read(context, &mut allowed);
                let count = allowed.filled().len();
                *left -= count;
                buffer.advance(count);
                polled
            }
        }
    }
}

impl AsyncWrite for GuardedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open_stream(context)?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// A connection with or without TLS.
pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}
