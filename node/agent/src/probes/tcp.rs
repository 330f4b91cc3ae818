//! TCP probes.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

use super::resolver;
use super::result::ProbeResult;

pub(super) async fn run(host: &str, port: u16, timeout: Duration) -> ProbeResult {
    match tokio::time::timeout(timeout, connect(host, port)).await {
        Ok(Ok(_)) => ProbeResult::Healthy,
        Ok(Err(error)) => ProbeResult::Unhealthy(error),
        Err(_) => ProbeResult::Unhealthy(format!("dial tcp {}: i/o timeout", address(host, port))),
    }
}

/// Connects to a host. Error messages match upstream's.
pub(super) async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let failed = |error: io::Error| format!("dial tcp {}: connect: {}", address(host, port), error_text(&error));
    let found = resolver::resolve(host, port).await.ok_or_else(|| format!("dial tcp: lookup {host}: no such host"))?;
    TcpStream::connect(&*found).await.map_err(failed)
}

/// Joins host and port, with brackets around IPv6 addresses.
pub(super) fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the lowercase error message without Rust's `(os error N)` suffix.
pub(super) fn error_text(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_lowercase()
}
