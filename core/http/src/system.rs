//! The machine's CA certificates. `SSL_CERT_FILE` and `SSL_CERT_DIR` override their location.
//!
//! They are loaded at the first handshake that needs them, and shared. They are loaded again when a server's CA is
//! unknown, so that installing a CA needs no restart.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::Authorities;

/// Limits the cost of a server that is never trusted.
const MIN_RELOAD_INTERVAL: Duration = Duration::from_secs(1);

static CACHE: Mutex<Option<(Authorities, Instant)>> = Mutex::new(None);

/// Counts the CA certificates that the machine has now, without keeping them in memory.
#[must_use]
pub fn system_ca_certificates() -> usize {
    load().roots().len()
}

pub(crate) fn cached() -> Authorities {
    CACHE.lock().get_or_insert_with(|| (load(), Instant::now())).0.clone()
}

/// Loads the certificates again, unless that was just done.
pub(crate) fn reloaded() -> Authorities {
    CACHE.lock().take_if(|(_, loaded)| loaded.elapsed() >= MIN_RELOAD_INTERVAL);
    cached()
}

fn load() -> Authorities {
    Authorities::new(rustls_native_certs::load_native_certs().certs)
}
