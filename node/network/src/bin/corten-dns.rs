//! The DNS server and userspace WireGuard on their own, for this crate's tests. `corten` runs the same code from its
//! own binary.

fn main() -> std::process::ExitCode {
    match std::env::args_os().next() {
        Some(name) if corten_network::WIREGUARD_PROGRAM.is_named(&name) => corten_network::wireguard_main(),
        _ => corten_network::dns_main(),
    }
}
