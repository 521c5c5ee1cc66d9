//! The limits of this machine: servers without a protocol, under the same load.

use super::load::{Load, Measurement, Target, drive};
use chinwag_node::transport::{Address, Transport};
use chinwag_runtime::net::STOP_POLL;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::{
    fs::{self, File},
    io::{self, Seek, SeekFrom, Write},
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

/// Maximum number of requests that share one write and one sync, as in a replica.
const BATCH_MAX: usize = 64;

/// The file, filled with zeros before it is measured. When it is full, it is written from its start again.
const FILE_BYTES: usize = 64 << 20;

/// Size of a request and of its journal entry, in bytes.
const REQUEST_BYTES: usize = 128;

/// A server that returns each datagram.
pub fn udp(load: Load) -> io::Result<Measurement> {
    measure(load, |socket, stop| {
        let mut buffer = [0; REQUEST_BYTES];
        while !stop.load(Ordering::Relaxed) {
            if let Some((length, from)) = next(socket, &mut buffer)? {
                socket.send_to(&buffer[..length], from)?;
            }
        }
        Ok(())
    })
}

/// A server that writes each datagram to a file in this directory, syncs it, and returns it.
pub fn durable(load: Load, directory: &Path) -> io::Result<Measurement> {
    let path = directory.join(format!("chinwag-limit-{}", std::process::id()));
    let mut file = zeroed_file(&path)?;
    let measured = measure(load, |socket, stop| append_and_echo(socket, stop, &mut file.0));
    drop(file);
    measured
}

/// The file, which is removed when it is no longer needed.
struct TempFile(File, PathBuf);

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.1);
    }
}

fn zeroed_file(path: &Path) -> io::Result<TempFile> {
    let mut scratch = TempFile(File::create_new(path)?, path.into());
    let zeros = vec![0; 1 << 20];
    for _ in 0..FILE_BYTES / zeros.len() {
        scratch.0.write_all(&zeros)?;
    }
    scratch.0.sync_all()?;
    Ok(scratch)
}

fn append_and_echo(socket: &UdpSocket, stop: &AtomicBool, file: &mut File) -> io::Result<()> {
    let mut buffer = [0; REQUEST_BYTES];
    let mut written = FILE_BYTES;
    let mut batch = Vec::new();
    let mut replies = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        socket.set_nonblocking(false)?;
        let mut received = next(socket, &mut buffer)?;
        socket.set_nonblocking(true)?;
        while let Some((length, from)) = received {
            let crc = crc32fast::hash(&buffer[..length]);
            batch.extend_from_slice(&crc.to_le_bytes());
            batch.extend_from_slice(&buffer[..length]);
            replies.push((from, buffer));
            received = if replies.len() < BATCH_MAX { next(socket, &mut buffer)? } else { None };
        }
        if batch.is_empty() {
            continue;
        }
        if written + batch.len() > FILE_BYTES {
            written = 0;
            file.seek(SeekFrom::Start(0))?;
        }
        file.write_all(&batch)?;
        file.sync_data()?;
        written += batch.len();
        batch.clear();
        for (from, bytes) in replies.drain(..) {
            socket.send_to(&bytes, from)?;
        }
    }
    Ok(())
}

/// A socket without QUIC, as the limit for any transport.
pub(super) struct PlainUdp(UdpSocket);

impl PlainUdp {
    pub fn bind() -> io::Result<Self> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_nonblocking(true)?;
        Ok(Self(socket))
    }
}

impl Transport for PlainUdp {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        self.0.send_to(&bytes, to.socket).map(drop)
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        if !wait.is_zero() {
            let wait = Timespec::try_from(wait).map_err(io::Error::other)?;
            poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&wait))?;
        }
        let mut buffer = [0; REQUEST_BYTES];
        let received = next(&self.0, &mut buffer)?;
        Ok(received.map(|(length, from)| (from.into(), buffer[..length].to_vec())))
    }
}

fn next(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<Option<(usize, SocketAddr)>> {
    match socket.recv_from(buffer) {
        Ok(received) => Ok(Some(received)),
        Err(error) => match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Ok(None),
            _ => Err(error),
        },
    }
}

fn measure(
    load: Load,
    serve: impl FnOnce(&UdpSocket, &AtomicBool) -> io::Result<()> + Send,
) -> io::Result<Measurement> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(STOP_POLL))?;
    let mut echo = Echo { to: socket.local_addr()?, numbers: vec![0; load.clients] };
    let mut transport = PlainUdp::bind()?;
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let serving = scope.spawn(|| serve(&socket, &stop));
        let measured = drive(&mut transport, &mut echo, load);
        stop.store(true, Ordering::Relaxed);
        serving.join().map_err(|_| io::Error::other("the server panicked"))??;
        measured
    })
}

/// Requests that contain their client and their number.
struct Echo {
    to: SocketAddr,
    numbers: Vec<u64>,
}

impl Target for Echo {
    fn request(&mut self, client: usize) -> (SocketAddr, Vec<u8>) {
        self.numbers[client] += 1;
        let mut bytes = vec![0; REQUEST_BYTES];
        bytes[..8].copy_from_slice(&(client as u64).to_le_bytes());
        bytes[8..16].copy_from_slice(&self.numbers[client].to_le_bytes());
        (self.to, bytes)
    }

    fn reply(&mut self, bytes: &[u8]) -> Option<usize> {
        let (client, rest) = bytes.split_first_chunk()?;
        let client = usize::try_from(u64::from_le_bytes(*client)).ok()?;
        let number = u64::from_le_bytes(*rest.first_chunk()?);
        (self.numbers.get(client) == Some(&number)).then_some(client)
    }
}
