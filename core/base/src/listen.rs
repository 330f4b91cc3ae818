//! Listening TCP sockets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// Listens on a TCP port. The host need not have the address yet: its link may come up later.
///
/// `::` accepts both families, or IPv4 on a kernel without IPv6.
pub fn listen(address: IpAddr, port: u16) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = match rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None) {
        Err(Errno::AFNOSUPPORT) if address.is_ipv6() && address.is_unspecified() => {
            return listen(Ipv4Addr::UNSPECIFIED.into(), port);
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_ip_freebind(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddr::new(address, port))?;
    rustix::net::listen(&socket, -1)?; // the kernel's maximum
    Ok(socket.into())
}
