//! Requests to servers and proxies on the loopback interface.

#![expect(clippy::unwrap_used, reason = "test fixtures")]

mod certificates;
mod proxies;
mod servers;
mod system;
