//! Drives the socket of an endpoint from a tokio task, so that a reply needs no thread switch and the
//! requests of all ready tasks share datagrams. If the runtime is blocked, the background thread of
//! `mod.rs` takes over.
//!
//! The *poller* is whichever thread is currently blocked on the socket: that background thread, or a blocking
//! caller. When this task sets an earlier timer, it wakes the poller, which would otherwise sleep past it.

use super::{Driver, Shared, lock};
use std::{future::poll_fn, io, pin::pin, sync::Arc, task::Poll, time::Instant};
use tokio::{
    io::Interest,
    net::UdpSocket,
    runtime::{Handle, Id},
    sync::Notify,
    task::{AbortHandle, yield_now},
};

/// After this many messages, a batch is sent without waiting for other ready tasks. With larger batches, the
/// client and the replica would take turns instead of working in parallel.
const BATCH_MESSAGES: usize = 8;

/// The task of one runtime. Dropping this value aborts the task.
pub(super) struct Task {
    runtime: Id,
    has_output: Arc<Notify>,
    handle: AbortHandle,
    /// The number of messages so far, modulo [`BATCH_MESSAGES`].
    messages: usize,
}

impl Driver {
    /// Sends the queued messages after the ready tasks of this runtime have run, or immediately outside a
    /// runtime.
    pub fn flush_soon(&self) -> io::Result<()> {
        let Ok(runtime) = Handle::try_current() else { return self.flush() };
        let mut tasks = lock(&self.tasks);
        tasks.retain(|task| !task.handle.is_finished());

        if let Some(task) = tasks.iter_mut().find(|task| task.runtime == runtime.id()) {
            task.has_output.notify_one();
            task.messages = (task.messages + 1) % BATCH_MESSAGES;
            if task.messages > 0 {
                return Ok(());
            }
        } else if let Ok(socket) = self.socket().duplicate().and_then(UdpSocket::from_std) {
            let shared = Arc::clone(&self.shared);
            let has_output = Arc::new(Notify::new());
            let wakeup = Arc::clone(&has_output);
            let handle =
                runtime.spawn(async move { shared.drive(&socket, &wakeup).await }).abort_handle();
            tasks.push(Task { runtime: runtime.id(), has_output, handle, messages: 0 });
        }

        self.flush()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl Shared {
    /// Drives the endpoint until the socket fails or the runtime shuts down. `socket` is a duplicate
    /// descriptor, used only to learn when datagrams arrive.
    async fn drive(&self, socket: &UdpSocket, has_output: &Notify) -> io::Result<()> {
        loop {
            let mut output = pin!(has_output.notified());
            poll_fn(|cx| match socket.poll_recv_ready(cx) {
                Poll::Pending => output.as_mut().poll(cx).map(Ok),
                readable => readable,
            })
            .await?;

            let read = socket.try_io(Interest::READABLE, || {
                let state = &mut *lock(&self.state);
                let has_more = !state.is_closed && state.endpoint.read_socket(Instant::now())?;
                if has_more { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
            });
            if read.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
                return read;
            }

            // Let the sessions that received a reply run first, so that their next requests share a datagram
            // with the acknowledgements.
            yield_now().await;

            let state = &mut *lock(&self.state);
            let now = Instant::now();
            state.last_polled_at = Some(now);
            state.endpoint.on_timeout(now);
            state.endpoint.flush(now);
            self.reschedule_poller(state);
        }
    }
}
