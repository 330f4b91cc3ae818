//! TCP clients and servers in other network namespaces.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const TIMEOUT: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 256 << 10;

/// Runs a function on a thread in a network namespace.
pub(super) fn in_namespace<T: Send>(namespace: &Path, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            rustix::thread::move_into_link_name_space(File::open(namespace)?.as_fd(), None)?;
            work()
        });
        thread.join().ok().context("a traffic thread panicked")?
    })
}

/// A server that sends one identifying byte on each connection, then discards all input. Stops when it is dropped.
pub(super) struct Sink {
    listener: Arc<TcpListener>,
    stopped: Arc<AtomicBool>,
}

impl Sink {
    pub(super) fn start(namespace: &Path, port: u16, id: u8) -> Result<Self> {
        let listener = Arc::new(in_namespace(namespace, || Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?))?);
        let sink = Self { listener: Arc::clone(&listener), stopped: Arc::default() };
        let stopped = Arc::clone(&sink.stopped);
        thread::spawn(move || {
            let mut buffer = vec![0; BUFFER_BYTES];
            while !stopped.load(Ordering::Relaxed) {
                let Ok((mut stream, _)) = listener.accept() else { continue };
                let _ = stream.set_read_timeout(Some(TIMEOUT)).and_then(|()| stream.write_all(&[id]));
                while stream.read(&mut buffer).is_ok_and(|bytes| bytes > 0) {}
            }
        });
        Ok(sink)
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        let _ = rustix::net::shutdown(&*self.listener, rustix::net::Shutdown::Both);
    }
}

/// Connects to a [`Sink`], and returns the connection and the server's byte.
fn connect(target: SocketAddr) -> Result<(TcpStream, u8)> {
    let (mut stream, mut id) = (TcpStream::connect_timeout(&target, TIMEOUT)?, [0]);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    // Closed by a reset, so that no socket lingers in TIME-WAIT and no ports run out.
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
    stream.read_exact(&mut id)?;
    Ok((stream, id[0]))
}

/// Connects repeatedly until the server with this byte responds, and returns when that connection was started.
pub(super) fn wait_for(target: SocketAddr, id: u8, timeout: Duration) -> Result<Instant> {
    let start = Instant::now();
    while start.elapsed() < timeout {
        let attempt = Instant::now();
        if connect(target).is_ok_and(|(_, found)| found == id) {
            return Ok(attempt);
        }
        // Leaves the CPU to the processes that are measured.
        thread::sleep(Duration::from_micros(100));
    }
    anyhow::bail!("{target} did not reach server {id} within {timeout:?}")
}

/// Returns the throughput of one stream, Gbit/s.
pub(super) fn throughput(target: SocketAddr, time: Duration) -> Result<f64> {
    let ((mut stream, _), buffer) = (connect(target)?, vec![1; BUFFER_BYTES]);
    Ok(rate(time, || Ok(stream.write_all(&buffer)?))? * (BUFFER_BYTES * 8) as f64 / 1e9)
}

/// Returns the number of sequential connections per second.
pub(super) fn connection_rate(target: SocketAddr, time: Duration) -> Result<f64> {
    rate(time, || connect(target).map(drop))
}

fn rate(time: Duration, mut operation: impl FnMut() -> Result<()>) -> Result<f64> {
    let (start, mut count) = (Instant::now(), 0_u32);
    while start.elapsed() < time {
        operation()?;
        count += 1;
    }
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}
