//! Test servers that respond with their name and the client's address, and matching clients. All are blocking, for use
//! on a namespace's thread.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Responds to every TCP connection on `port` with "NAME CLIENT_IP" until the test ends.
pub(crate) fn serve_tcp(name: &str, port: u16) {
    serve_tcp_on(name, (Ipv6Addr::UNSPECIFIED, port));
}

/// Like [`serve_tcp`], on one address.
pub(crate) fn serve_tcp_on(name: &str, address: impl Into<SocketAddr>) {
    let listener = TcpListener::bind(address.into()).expect("bind");
    let name = name.to_owned();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut stream: TcpStream = stream;
            let seen = stream.peer_addr().map(|peer| peer.ip().to_canonical().to_string()).unwrap_or_default();
            let _ = stream.write_all(format!("{name} {seen}").as_bytes());
        }
    });
}

/// Like [`serve_tcp`], for UDP packets.
pub(crate) fn serve_udp(name: &str, port: u16) {
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).expect("bind");
    let name = name.to_owned();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((_, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(format!("{name} {}", from.ip().to_canonical()).as_bytes(), from);
        }
    });
}

/// Connects to a TCP server and returns its response.
pub(crate) fn request_tcp(to: (Ipv4Addr, u16)) -> io::Result<String> {
    read_from(to.into())
}

/// Like [`request_tcp`], in either family.
pub(crate) fn read_from(to: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Sends `GET /` and returns the response, including headers.
pub(crate) fn request_http(to: impl Into<SocketAddr>) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&to.into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Sends a packet from `socket`, which may be reused, and returns the response.
pub(crate) fn request_udp(socket: &UdpSocket, to: impl Into<SocketAddr>) -> io::Result<String> {
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(to.into())?;
    socket.send(b"?")?;
    let mut buffer = [0; 512];
    let len = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..len]).into_owned())
}
