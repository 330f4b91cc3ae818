//! Outbound HTTP and TLS: trusted certificates, proxies and the client builder.
//!
//! Operators test their certificates and proxy settings with Go programs, so both follow Go's behavior.
//!
//! Architecture invariant: no other crate verifies the certificate of an external server, or chooses a proxy.

mod client;
mod error;
mod no_proxy;
mod proxy;
mod system;
mod trust;
mod tunnel;
mod verifier;

pub use client::client_builder;
pub use error::{CertificateError, causes, describe};
pub use proxy::{Proxies, is_loopback};
pub use system::system_ca_certificates;
pub use trust::{Authorities, NoCertificates, Trust};
pub use tunnel::{TunnelError, tunnel};
