//! Keeps a connection from ending during a flush.
//!
//! DRBD 8.4 never completes a flush that its disk completes while the device is suspended, because a request without data is
//! not in its transfer log. The file system then waits until the machine restarts. A primary is suspended when its connection
//! ends, so that must happen only after the link has been silent for a while: the writes that precede a flush then wait for
//! the peer. Both the relay and corten therefore keep the sockets to DRBD open, and either can exit.

use std::fs;
use std::io;
use std::net::{SocketAddr, SocketAddrV4, TcpStream};
use std::os::unix::fs::FileTypeExt;
use std::time::Duration;

use corten_replication::{Disk, LinkState};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::resource::Resource;

/// In this time, a relay notices that it must end, and the file system sends the flush of its last acknowledged writes.
const SILENCE: Duration = Duration::from_millis(500);

/// Returns duplicates of the sockets that a relay's process has to DRBD's addresses.
pub(crate) fn share_sockets(pid: u32, addresses: [SocketAddrV4; 2]) -> io::Result<Vec<TcpStream>> {
    let process = pidfd_open(Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::NotFound)?, PidfdFlags::empty())?;
    let is_of_drbd = |address: io::Result<SocketAddr>| address.is_ok_and(|it| addresses.map(Into::into).contains(&it));
    let sockets = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().filter_map(|entry| {
        fs::metadata(entry.path()).ok().filter(|metadata| metadata.file_type().is_socket())?;
        let number = entry.file_name().to_str()?.parse().ok()?;
        pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).ok().map(TcpStream::from)
    });
    Ok(sockets.filter(|socket| is_of_drbd(socket.local_addr()) || is_of_drbd(socket.peer_addr())).collect())
}

/// Ends a connection whose relay has been stopped. Fails while the disk of a primary may still have a flush.
pub(crate) fn disconnect(resource: Resource, addresses: [SocketAddrV4; 2]) -> io::Result<()> {
    let Some(state) = resource.state()? else { return Ok(()) };
    match state.link {
        None => return Ok(()),
        _ if !state.is_primary || state.is_suspended || state.disk == Disk::Detached => {}
        // No write waits for this peer, and it cannot take over. So the primary need not be suspended.
        Some(LinkState::Connected(Disk::Detached)) => {
            return resource.without_fencing(|| resource.disconnect(addresses));
        }
        Some(LinkState::Connected(_)) => {
            std::thread::sleep(SILENCE);
            resource.check_idle()?;
        }
        Some(LinkState::Connecting | LinkState::Lost) => {}
    }
    resource.disconnect(addresses)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_shared_socket_outlives_that_of_the_relay() {
        let [drbd, other] = [(); 2].map(|()| TcpListener::bind("127.77.0.2:0").unwrap());
        let SocketAddr::V4(address) = drbd.local_addr().unwrap() else { panic!("the address is not IPv4") };
        let relay = [&drbd, &other].map(|listener| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let mut shared = share_sockets(std::process::id(), [address; 2]).unwrap();
        shared.retain(|socket| socket.peer_addr().is_ok());
        drop(relay);
        assert_eq!(shared.len(), 1);
        shared[0].write_all(b"x").unwrap();
        assert_eq!([drbd, other].map(|listener| listener.accept().unwrap().0.read(&mut [0]).unwrap()), [1, 0]);
    }
}
