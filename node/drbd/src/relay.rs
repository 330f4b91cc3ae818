//! A relay carries one DRBD connection through TLS, and ends with it.
//!
//! A connection has two sockets. The relay of the first copy dials both, and then accepts them from its DRBD. The other
//! relay connects them to its DRBD. Neither listens afterwards, so DRBD cannot reconnect.
//!
//! A relay that has ended leaves it to DRBD to close the sockets between them. [`crate::flushes`] gives the reason.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::unix::fs::MetadataExt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use corten_api::replication::Endpoint;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustix::net::sockopt;
use rustls_pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::identity::{self, Identity};

const RETRY_DELAY: Duration = Duration::from_millis(200);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Any pod can connect to the port. A further handshake ends all of these.
const MAX_HANDSHAKES: usize = 64;
/// Ends a relay that waits for a dead peer. DRBD gives up long before.
const SEND_TIMEOUT_MILLISECONDS: u32 = 30_000;
/// DRBD closes a silent connection long before.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const BUFFER_BYTES: usize = 64 << 10;
/// The listening relay's first byte, once it has accepted the certificate. It is the version of this protocol.
const ACCEPTED: u8 = 1;

/// The settings of a relay, in a file whose removal ends it.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) identity: Identity,
    pub(crate) address: SocketAddrV4,
    pub(crate) peer: Endpoint,
    pub(crate) dials: bool,
    /// Where DRBD listens, and where it connects to.
    pub(crate) drbd: [SocketAddrV4; 2],
}

/// A socket of DRBD, and the connection that carries it.
type Channel = (TcpStream, TlsStream<TcpStream>);

/// Runs the relay of a setup file.
pub(crate) fn run(file: &File) -> io::Result<()> {
    let setup = serde_json::from_reader(io::BufReader::new(file))?;
    let removed = async {
        while file.metadata().is_ok_and(|metadata| metadata.nlink() > 0) {
            sleep(RETRY_DELAY).await;
        }
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let [mut data, _control] = relay(&setup, removed).await?;
        file.unlock()?;
        timeout(CLOSE_TIMEOUT, tokio::io::copy(&mut data, &mut tokio::io::sink())).await?.map(drop)
    })
}

/// Returns the sockets of DRBD, still open, once the connection to the peer has ended.
async fn relay(setup: &Setup, cancelled: impl Future<Output = ()>) -> io::Result<[TcpStream; 2]> {
    let mut cancelled = pin!(cancelled);
    let [(mut data, peer_data), (mut control, peer_control)] = tokio::select! {
        channels = async { if setup.dials { dial(setup).await } else { listen(setup).await } } => channels?,
        () = &mut cancelled => return Err(io::ErrorKind::Interrupted.into()),
    };
    tokio::select! {
        _ = forward(&mut data, peer_data) => {}
        _ = forward(&mut control, peer_control) => {}
        () = cancelled => {}
    }
    Ok([data, control])
}

async fn dial(setup: &Setup) -> io::Result<[Channel; 2]> {
    let connector = TlsConnector::from(Arc::new(setup.identity.tls(&setup.peer.certificate)?.0));
    let connect = async || {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddrV4::new(*setup.address.ip(), 0).into())?;
        let name = ServerName::try_from(identity::NAME).map_err(io::Error::other)?;
        let mut stream = connector.connect(name, tune(socket.connect(setup.peer.address.into()).await?)?).await?;
        if stream.read_u8().await? == ACCEPTED { Ok(stream.into()) } else { Err(io::ErrorKind::InvalidData.into()) }
    };
    let connect = async || timeout(HANDSHAKE_TIMEOUT, connect()).await?;
    let (data, control): (TlsStream<_>, TlsStream<_>) = (retry(&connect).await, connect().await?);
    let listener = TcpListener::bind(setup.drbd[1]).await?;
    Ok([(accept_from_root(&listener).await?, data), (accept_from_root(&listener).await?, control)])
}

async fn listen(setup: &Setup) -> io::Result<[Channel; 2]> {
    let acceptor = TlsAcceptor::from(Arc::new(setup.identity.tls(&setup.peer.certificate)?.1));
    let listener = retry(async || TcpListener::bind(setup.address).await).await;
    let (data, control) = (accept_peer(&listener, &acceptor).await?, accept_peer(&listener, &acceptor).await?);
    drop(listener);
    let mut channels = Vec::new();
    for mut peer in [data, control] {
        // DRBD closes a socket that stays silent.
        let byte = peer.read_u8().await?;
        let mut drbd = tune(retry(async || TcpStream::connect(setup.drbd[0]).await).await)?;
        drbd.write_u8(byte).await?;
        channels.push((drbd, peer));
    }
    channels.try_into().map_err(|_| io::ErrorKind::InvalidData.into())
}

async fn accept_peer(listener: &TcpListener, acceptor: &TlsAcceptor) -> io::Result<TlsStream<TcpStream>> {
    let mut handshakes = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if handshakes.len() == MAX_HANDSHAKES {
                    handshakes.clear();
                }
                let stream = accepted.and_then(|(stream, _)| tune(stream));
                handshakes.extend(stream.map(|stream| timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream))));
            }
            Some(finished) = handshakes.next() => {
                if let Ok(Ok(mut stream)) = finished {
                    stream.write_u8(ACCEPTED).await?;
                    stream.flush().await?;
                    return Ok(stream.into());
                }
            }
        }
    }
}

/// Any local user can connect to loopback. The kernel's sockets belong to root.
async fn accept_from_root(listener: &TcpListener) -> io::Result<TcpStream> {
    loop {
        let (stream, SocketAddr::V4(client)) = listener.accept().await? else { continue };
        let SocketAddr::V4(server) = stream.local_addr()? else { continue };
        if owner(&std::fs::read_to_string("/proc/net/tcp")?, client, server) == Some(0) {
            return tune(stream);
        }
    }
}

/// Returns the user of the open socket between two addresses, from the kernel's table.
fn owner(table: &str, local: SocketAddrV4, remote: SocketAddrV4) -> Option<u32> {
    const ESTABLISHED: &str = "01";
    let [local, remote] =
        [local, remote].map(|it| format!("{:08X}:{:04X}", u32::from_ne_bytes(it.ip().octets()), it.port()));
    let mut rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    rows.find(|row| row.get(1..4) == Some(&[&*local, &remote, ESTABLISHED]))?.get(7)?.parse().ok()
}

/// Ends when either direction does.
async fn forward(drbd: &mut TcpStream, peer: TlsStream<TcpStream>) -> io::Result<()> {
    let ((from_drbd, to_drbd), (from_peer, to_peer)) = (drbd.split(), tokio::io::split(peer));
    tokio::select! {
        result = copy(from_drbd, to_peer) => result,
        result = copy(from_peer, to_drbd) => result,
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let length @ 1.. = from.read(&mut buffer).await? {
        to.write_all(&buffer[..length]).await?;
        to.flush().await?;
        // On a slow machine, a burst of data would otherwise delay DRBD's pings on the other socket until they time out.
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn retry<T>(attempt: impl AsyncFn() -> io::Result<T>) -> T {
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

fn tune(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_user_timeout(&stream, SEND_TIMEOUT_MILLISECONDS)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::Ipv4Addr;

    use super::*;

    fn setups() -> [Setup; 2] {
        let address = || {
            let listener = std::net::TcpListener::bind((Ipv4Addr::new(127, 77, 0, 1), 0)).unwrap();
            SocketAddrV4::new(Ipv4Addr::new(127, 77, 0, 1), listener.local_addr().unwrap().port())
        };
        let ends = [(); 2].map(|()| (Identity::generate().unwrap(), address()));
        [0, 1].map(|own| {
            let ((identity, own_address), peer) = (ends[own].clone(), &ends[1 - own]);
            let peer = Endpoint { address: peer.1, certificate: peer.0.certificate.clone() };
            Setup { identity, address: own_address, peer, dials: own == 0, drbd: [address(), address()] }
        })
    }

    #[tokio::test]
    async fn a_relay_carries_two_sockets_and_ends_with_either() {
        let [first, second] = setups();
        let second_drbd = TcpListener::bind(second.drbd[0]).await.unwrap();
        let drbd = async {
            let mut sockets = Vec::new();
            for greeting in *b"dc" {
                sockets.push(retry(async || TcpStream::connect(first.drbd[1]).await).await);
                sockets.last_mut().unwrap().write_u8(greeting).await.unwrap();
            }
            let mut accepted = Vec::new();
            for greeting in *b"dc" {
                accepted.push(second_drbd.accept().await.unwrap().0);
                assert_eq!(accepted.last_mut().unwrap().read_u8().await.unwrap(), greeting);
            }
            accepted[1].write_u8(7).await.unwrap();
            assert_eq!(sockets[1].read_u8().await.unwrap(), 7);
            for address in [first.drbd[1], second.address] {
                assert!(TcpStream::connect(address).await.is_err(), "{address} admits another connection");
            }
            drop(sockets.remove(0));
            accepted
        };
        let (_, held, mut accepted) = tokio::join!(relay(&first, pending()), relay(&second, pending()), drbd);
        assert!(timeout(RETRY_DELAY, accepted[1].read_u8()).await.is_err(), "DRBD has noticed the end");
        drop(held);
        assert!(accepted[1].read_u8().await.is_err());
    }

    #[tokio::test]
    async fn a_relay_accepts_only_the_attachment_of_the_record() {
        for replaced in 0..2 {
            let mut setups = setups();
            setups[replaced].identity = Identity::generate().unwrap();
            let connected = retry(async || TcpStream::connect(setups[0].drbd[1]).await);
            tokio::select! {
                _ = connected => panic!("the relay has accepted another key"),
                _ = relay(&setups[0], pending()) => panic!("the dialing relay has ended"),
                result = relay(&setups[1], sleep(5 * RETRY_DELAY)) => {
                    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::Interrupted);
                }
            }
        }
    }

    #[test]
    fn a_socket_has_an_owner_only_while_it_is_open() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid
   0: 0100007F:0314 0200007F:9000 01 00000000:00000000 00:00000000 00000000     0
   1: 0200007F:9000 0100007F:0314 01 00000000:00000000 00:00000000 00000000  1000
   2: 0200007F:9001 0100007F:0314 06 00000000:00000000 00:00000000 00000000     0";
        let owner = |client: &str| owner(table, client.parse().unwrap(), "127.0.0.1:788".parse().unwrap());
        assert_eq!(["127.0.0.2:36864", "127.0.0.2:36865"].map(owner), [Some(1000), None]);
    }
}
