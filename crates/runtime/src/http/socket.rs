//! The socket of a connection, with limits for long heads and for clients that do not read. `admission.rs`
//! limits the bodies of requests and responses.

use crate::http::{
    budget::{Budget, Lease},
    connections::Connection,
};
use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Sleep, sleep},
};

/// Maximum size of one read, in bytes. After longer reads, hyper would keep a larger buffer.
const READ_BYTES_MAX: usize = (16 << 10) - 1;

/// A head up to this size needs no lease, in bytes.
const HEAD_BYTES_FREE: usize = 8 << 10;

/// The memory for each further byte of a head, because a buffer grows by copying itself into a larger one.
const HEAD_COPIES: usize = 3;

/// A TCP connection that fails when its client exceeds a limit.
pub struct Socket {
    stream: TcpStream,
    connection: Arc<Connection>,
    memory: Arc<Budget>,
    /// One lease for every [`HEAD_BYTES_FREE`] of the longest head so far, because the buffer never shrinks.
    head: Vec<Lease>,
    send_within: Duration,
    /// Runs while the client accepts no bytes.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    /// Wraps a connection whose client must accept some bytes of a response within `send_within`.
    pub fn new(
        stream: TcpStream,
        connection: Arc<Connection>,
        memory: Arc<Budget>,
        send_within: Duration,
    ) -> Self {
        let _ = stream.set_nodelay(true);
        // Otherwise, the kernel buffers megabytes for each client that does not read.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(32 << 10);
        Self { stream, connection, memory, head: Vec::new(), send_within, stalled: None }
    }

    /// Discards all input until the client closes the connection.
    pub async fn drain(&self) -> io::Result<()> {
        loop {
            self.stream.readable().await?;
            match self.stream.try_read(&mut [0; 4_096]) {
                Ok(0) => return Ok(()),
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                _ => tokio::task::yield_now().await,
            }
        }
    }

    /// Leases the memory for a head that has this size and is still incomplete.
    fn reserve(&mut self, head_bytes: usize) -> io::Result<()> {
        while self.head.len() < head_bytes / HEAD_BYTES_FREE {
            let lease =
                self.memory.try_take(&self.connection.client(), HEAD_COPIES * HEAD_BYTES_FREE);
            self.head.push(lease.ok_or(ErrorKind::OutOfMemory)?);
        }
        Ok(())
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.stream.poll_read_ready(context))?;
        // Before the read, because a read that completes a short head can also bring much of its body.
        let head_bytes = self.connection.head_bytes();
        self.reserve(head_bytes)?;
        let room = buffer.remaining().min(READ_BYTES_MAX);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut part))?;
        let bytes = part.filled().len();
        buffer.advance(bytes);
        self.connection.on_read(bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, stalled, send_within, .. } = &mut *self;
        let written = Pin::new(&mut *stream).poll_write_vectored(context, parts);
        if written.is_ready() {
            *stalled = None;
            return written;
        }
        ready!(stalled.get_or_insert_with(|| Box::pin(sleep(*send_within))).as_mut().poll(context));
        // Reset the connection, so that the kernel drops the unsent bytes, too.
        let _ = socket2::SockRef::from(&*stream).set_linger(Some(Duration::ZERO));
        Poll::Ready(Err(ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
