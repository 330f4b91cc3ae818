//! TCP probes.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

use super::answer::Answer;
use super::names;

pub(super) async fn run(host: &str, port: u16, timeout: Duration) -> Answer {
    match tokio::time::timeout(timeout, connect(host, port)).await {
        Ok(Ok(_)) => Answer::Healthy,
        Ok(Err(error)) => Answer::Unhealthy(error),
        Err(_) => Answer::Unhealthy(format!("dial tcp {}: i/o timeout", address(host, port))),
    }
}

/// Connects to a host. Error messages match upstream's.
pub(super) async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let failed = |error: io::Error| format!("dial tcp {}: connect: {}", address(host, port), words(&error));
    let found = names::find(host, port).await.ok_or_else(|| format!("dial tcp: lookup {host}: no such host"))?;
    TcpStream::connect(&*found).await.map_err(failed)
}

/// Joins host and port, with brackets around IPv6 addresses.
pub(super) fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the lowercase error message without Rust's `(os error N)` suffix.
pub(super) fn words(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_lowercase()
}
