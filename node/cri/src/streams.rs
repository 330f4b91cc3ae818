//! Exec and attach sessions through a CRI runtime.
//!
//! For streaming, the runtime returns the URL of its local HTTP server, which serves SPDY to any client with that URL.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use corten_agent::ports::{PortError, Session};
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use rustix::pipe::{PipeFlags, pipe_with};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::unix::pipe::Sender;
use tokio::sync::{mpsc, oneshot};

/// Timeout for connecting to the streaming server and upgrading.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of an error response body, in bytes.
const MAX_ERROR_BODY: usize = 4096;

/// Opens a session at a streaming URL returned by the runtime.
pub(crate) async fn open(url: &str, stdin: bool, tty: bool) -> Result<Session, PortError> {
    let failed = |why: String| PortError { reason: "StartError", message: format!("{url}: {why}") };
    let connected = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade(url)).await;
    let connection =
        connected.map_err(|_| failed("timed out waiting for the streaming server".to_owned()))?.map_err(failed)?;
    corten_agent::remote_session(connection, stdin, tty).map_err(|error| failed(error.to_string()))
}

#[expect(clippy::disallowed_methods, reason = "this is the runtime's streaming server")]
async fn upgrade(url: &str) -> Result<TokioIo<hyper::upgrade::Upgraded>, String> {
    let uri: Uri = url.parse().map_err(|error| format!("invalid URL: {error}"))?;
    if uri.scheme_str() != Some("http") {
        return Err("only streaming servers without TLS are supported".to_owned());
    }
    let authority = uri.authority().ok_or("the URL has no host")?.clone();
    let stream = TcpStream::connect(authority.as_str()).await.map_err(|error| error.to_string())?;
    // Send keystrokes without delay.
    let _ = stream.set_nodelay(true);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    tokio::spawn(connection.with_upgrades());
    let request = Request::post(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, authority.as_str())
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "SPDY/3.1")
        .header("X-Stream-Protocol-Version", "v4.channel.k8s.io")
        .body(Empty::<Bytes>::new())
        .map_err(|error| error.to_string())?;
    let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_ERROR_BODY).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        return Err(format!("{status}: {}", String::from_utf8_lossy(&body).trim()));
    }
    hyper::upgrade::on(response).await.map(TokioIo::new).map_err(|error| error.to_string())
}

/// Wraps a command that returns all its output at exit in a session. Dropping the session cancels the command.
pub(crate) fn buffered_session<F>(command: F) -> io::Result<Session>
where
    F: Future<Output = Result<(Vec<u8>, Vec<u8>, i32), PortError>> + Send + 'static,
{
    let (stdout, to_stdout) = pipe()?;
    let (stderr, to_stderr) = pipe()?;
    let (mut ended, exit) = oneshot::channel();
    let resize = mpsc::channel(1).0;
    tokio::spawn(async move {
        let run = async {
            match command.await {
                Ok((out, err, code)) => {
                    tokio::join!(write(to_stdout, out), write(to_stderr, err));
                    Some(code)
                }
                Err(error) => {
                    write(to_stderr, error.message.into_bytes()).await;
                    None
                }
            }
        };
        tokio::select! {
            code = run => if let Some(code) = code { let _ = ended.send(code); },
            () = ended.closed() => {}
        }
    });
    Ok(Session { stdin: None, stdout: Some(stdout), stderr: Some(stderr), resize, exit })
}

fn pipe() -> io::Result<(OwnedFd, Sender)> {
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
    Ok((reader, Sender::from_owned_fd(writer)?))
}

/// Writes output to a pipe, ignoring a reader that closes early.
async fn write(mut to: Sender, bytes: Vec<u8>) {
    let _ = to.write_all(&bytes).await;
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[tokio::test]
    async fn output_is_written_before_the_exit_code() {
        let session = buffered_session(async { Ok((vec![b'x'; 200_000], b"oh".to_vec(), 3)) }).expect("a session");
        let read = |fd: Option<OwnedFd>| {
            let mut text = Vec::new();
            std::fs::File::from(fd.expect("a stream")).read_to_end(&mut text).map(|_| text)
        };
        let (stdout, stderr) = (session.stdout, session.stderr);
        let reading = tokio::task::spawn_blocking(move || (read(stdout), read(stderr)));
        assert_eq!(session.exit.await, Ok(3));
        let (stdout, stderr) = reading.await.expect("read");
        assert_eq!((stdout.expect("read").len(), stderr.expect("read")), (200_000, b"oh".to_vec()));
    }

    #[tokio::test]
    async fn dropping_the_session_cancels_the_command() {
        let (alive, mut given_up) = oneshot::channel::<()>();
        let session = buffered_session(async move {
            let _alive = alive;
            std::future::pending().await
        });
        assert!(given_up.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Empty));
        drop(session);
        assert!(given_up.await.is_err());
    }
}
