//! The DNS server process. It keeps serving the last records after the daemon is gone, until a successor retires it.

use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::sync::Arc;

use corten_base::Program;
use corten_supervisor::Process;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UdpSocket, UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

use super::clients::Clients;
use super::handler::Handler;
use super::protocol::{READY, Setup, Sockets, Update, lock_file, retire};
use super::server;

/// The program that runs [`dns_main`].
pub const DNS_PROGRAM: Program = Program::detached("corten-dns");

type Feed = BufReader<UnixStream>;

/// Runs the DNS server process. Must be called before anything opens a file.
pub fn dns_main() -> ExitCode {
    corten_supervisor::detach(DNS_PROGRAM);
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let serve = async {
        let feed = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut feed = BufReader::new(UnixStream::from_std(feed)?);
        let result = run(&mut feed).await;
        if let Err(error) = &result {
            feed.write_all(format!("{error}\n").as_bytes()).await?;
        }
        result
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(serve)).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn run(feed: &mut Feed) -> io::Result<()> {
    let sockets = Arc::new(Sockets::receive(feed.get_mut()).await?);
    let (udp, tcp) = (UdpSocket::from_std(sockets.udp.try_clone()?)?, TcpListener::from_std(sockets.tcp.try_clone()?)?);
    let Setup { zone, resolv_conf, control_socket } = read(feed).await?;
    let handler = Arc::new(Handler::new(zone, resolv_conf, Clients::beside(&control_socket)));
    apply_updates(feed, &handler).await?;
    let control = take_over(&control_socket)
        .await
        .map_err(|error| io::Error::other(format!("cannot listen on {}: {error}", control_socket.display())))?;
    // From here on the daemon may go away.
    let _ = feed.write_all(READY.as_bytes()).await;
    let stop = CancellationToken::new();
    let successors = corten_base::accept(&control, "the control socket", &stop, |mut stream| {
        let (sockets, stop) = (Arc::clone(&sockets), stop.clone());
        tokio::spawn(async move {
            if sockets.send(&mut stream).await.is_ok() && stream.read_u8().await.is_ok() {
                stop.cancel();
            }
        });
    });
    let updates = stop.run_until_cancelled(apply_updates(feed, &handler));
    tokio::join!(server::udp(udp, &handler, &stop), server::tcp(tcp, &handler, &stop), successors, updates);
    Ok(())
}

/// Replaces the control socket and retires the server behind it.
async fn take_over(path: &std::path::Path) -> io::Result<UnixListener> {
    // Daemons that restart quickly can leave several servers starting at once.
    let lock = std::fs::File::create(lock_file(path))?;
    lock.lock()?;
    if let Some(predecessor) = Process::connect(path).await {
        retire(predecessor).await;
    }
    let _ = std::fs::remove_file(path); // `bind` reports a file that stays
    UnixListener::bind(path)
}

async fn apply_updates(feed: &mut Feed, handler: &Handler) -> io::Result<()> {
    loop {
        match read(feed).await? {
            Update::Service(entry) => handler.update(*entry),
            Update::Rules(rules) => handler.set_rules(rules),
            Update::Synced => return Ok(()),
        }
    }
}

async fn read<T: DeserializeOwned>(feed: &mut Feed) -> io::Result<T> {
    let mut line = String::new();
    feed.read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}
