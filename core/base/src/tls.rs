//! The cryptography of TLS.

use rustls::crypto::CryptoProvider;

/// Returns the cryptography of all TLS connections, as a client and as a server.
#[must_use]
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but the rest of Corten uses it too")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
