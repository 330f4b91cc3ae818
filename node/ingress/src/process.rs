//! The proxy process. Its standard input is the listening control socket.

use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;

use corten_base::{Clock, Program};
use rustix::process::{Gid, Uid};
use rustix::thread;
use tokio::net::{UnixListener, UnixStream};

use crate::Proxy;
use crate::protocol::{Request, receive, send};

/// The program that runs [`proxy_main`].
pub const PROXY_PROGRAM: Program = Program::detached("corten-ingress");
/// The user and group of the process. Distributions do not assign this ID, and images do not commonly use it.
pub const USER_ID: u32 = 65_529;

/// Runs the proxy process. Must be called before any thread starts or anything opens a file.
pub fn proxy_main() -> ExitCode {
    corten_supervisor::detach(PROXY_PROGRAM);
    let runtime = drop_privileges().and_then(|()| tokio::runtime::Builder::new_current_thread().enable_all().build());
    runtime.and_then(|runtime| runtime.block_on(run())).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn drop_privileges() -> io::Result<()> {
    let (user, group) = (Uid::from_raw(USER_ID), Gid::from_raw(USER_ID));
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    thread::set_thread_res_uid(user, user, user)?;
    Ok(thread::set_no_new_privs(true)?)
}

async fn run() -> io::Result<()> {
    let control = UnixListener::from_std(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    // Clients get the PID of the process that last called `listen`.
    rustix::net::listen(&control, 8)?;
    let (mut stream, _) = control.accept().await?;
    let (Request::Start { build, internal_ranges }, mut fds) = receive(&mut stream).await? else { return Ok(()) };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut proxy = Proxy::start(threads, fds.pop(), &internal_ranges, Clock::system())?;
    send(&mut stream, &"", &[]).await?;
    // Without sockets there is nothing to serve until the next supervisor connects.
    while serve(&mut stream, &mut proxy, &build).await.is_err() && !proxy.sockets().is_empty() {
        (stream, _) = control.accept().await?;
    }
    proxy.drain().await;
    Ok(())
}

/// Handles the requests of one supervisor. Succeeds when it retires this process.
async fn serve(stream: &mut UnixStream, proxy: &mut Proxy, build: &str) -> io::Result<()> {
    loop {
        let (request, fds) = receive(stream).await?;
        let (mut text, mut attached) = (String::new(), Vec::new());
        match request {
            Request::Hello | Request::Start { .. } => (text, attached) = (build.to_owned(), proxy.sockets()),
            Request::Update(update) => proxy.update(*update),
            Request::Unreachable(ranges) => proxy.set_unreachable(&ranges),
            Request::Listen => proxy.listen(fds.into_iter().map(Into::into).collect()).await?,
            Request::Metrics => text = proxy.metrics(),
            Request::TakeTraffic => text = serde_json::to_string(&proxy.take_traffic())?,
            Request::Problems => text = serde_json::to_string(&proxy.problems(fds.into_iter().next()))?,
            Request::Retire => {
                proxy.listen(Vec::new()).await?;
                return send(stream, &text, &[]).await;
            }
        }
        send(stream, &text, &attached).await?;
    }
}
