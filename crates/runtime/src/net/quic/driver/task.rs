//! Reads and writes the socket of an endpoint in a task of tokio, so that a reply needs no change of threads,
//! and so that the requests of all ready tasks share their datagrams. If the runtime is blocked, the
//! background thread of `driver.rs` takes over.

use super::{Driver, Shared, lock};
use std::{future::poll_fn, io, pin::pin, sync::Arc, task::Poll, time::Instant};
use tokio::{
    io::Interest,
    net::UdpSocket,
    runtime::{Handle, Id},
    sync::Notify,
    task::{AbortHandle, yield_now},
};

/// The number of messages that do not wait for further ready tasks. With more, the replica would be idle
/// while the tasks run, and the tasks while the replica works.
const BATCH_MESSAGES: usize = 8;

/// The task of one runtime. Dropping this value ends it.
pub(super) struct Task {
    runtime: Id,
    has_output: Arc<Notify>,
    handle: AbortHandle,
    messages: usize,
}

impl Driver {
    /// Sends the queued messages after the ready tasks of this runtime have run, or at once outside a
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
            let of_task = Arc::clone(&has_output);
            let handle =
                runtime.spawn(async move { shared.attend(&socket, &of_task).await }).abort_handle();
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
    /// Runs until the socket fails or the runtime ends. `socket` is a duplicate, which only reports
    /// datagrams.
    async fn attend(&self, socket: &UdpSocket, has_output: &Notify) -> io::Result<()> {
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
            // The sessions that have got a reply can add their next requests to the acknowledgements.
            yield_now().await;
            let state = &mut *lock(&self.state);
            let now = Instant::now();
            state.attended_at = Some(now);
            state.endpoint.on_timeout(now);
            state.endpoint.flush(now);
            self.keep_deadline(state);
        }
    }
}
