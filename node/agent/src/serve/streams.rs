//! Protocol-independent remote command streams: input channels, output channels and an exit status.
//!
//! Each protocol (WebSocket or SPDY) converts its frames to a [`Remote`]; [`run`] connects a runtime [`Session`] to it.
//! Channel numbers and the status format: k8s.io/apimachinery/pkg/util/remotecommand.

use std::time::Duration;

use bytes::Bytes;
use corten_streams::AsyncFile;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::ports::{PortError, Session};
use crate::serve::budget::CHUNK;

/// After a command exits, its output is considered complete once idle for this long, even if another process holds the
/// pipe open.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time between the end of input and a detach, so that the client gets the response to its last input.
const DETACH_DELAY: Duration = Duration::from_millis(500);

/// The streams of a remote command. The numbers are WebSocket's channel bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Channel {
    Stdin = 0,
    Stdout = 1,
    Stderr = 2,
    Error = 3,
    Resize = 4,
}

impl Channel {
    pub(crate) const fn number(self) -> u8 {
        self as u8
    }
}

/// Streams requested by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamOptions {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    pub(crate) tty: bool,
}

impl StreamOptions {
    /// The channels of a session, in the order in which a client opens them.
    pub(crate) fn channels(self) -> impl Iterator<Item = Channel> {
        let optional = [
            (Channel::Stdin, self.stdin),
            (Channel::Stdout, self.stdout),
            (Channel::Stderr, self.stderr),
            (Channel::Resize, self.tty),
        ];
        [Channel::Error].into_iter().chain(optional.into_iter().filter_map(|(channel, is_on)| is_on.then_some(channel)))
    }
}

/// The client's side of the streams.
pub(crate) struct Remote {
    /// Input from the client; ends when the client closes the stream.
    pub(crate) stdin: mpsc::Receiver<Bytes>,
    /// Terminal sizes: JSON `{"Width":80,"Height":24}`.
    pub(crate) resize: mpsc::Receiver<Bytes>,
    /// Output to the client. Dropping it closes the connection.
    pub(crate) output: mpsc::Sender<(Channel, Bytes)>,
}

/// Determines when a session ends and which status the client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionKind {
    /// Reports the command's exit code.
    Exec,
    /// Always reports success: an attached container's exit code is in the pod status.
    Attach,
    /// Like `Attach`, for a container whose stdin stays open: the end of the client's input detaches, as in containerd.
    AttachUntilEof,
}

/// Connects a session to the client until the command exits, then sends its status. A failure to start is sent as the
/// status.
pub(crate) async fn run(session: Result<Session, PortError>, mut remote: Remote, kind: SessionKind) {
    let status = match session {
        Ok(session) => match pump(session, &mut remote, kind).await {
            Some(code) if code == 0 || kind != SessionKind::Exec => {
                json!({"metadata": {}, "status": "Success"})
            }
            Some(code) => nonzero_exit_status(code),
            None => failure_status("exit code unavailable: the command's supervising process exited"),
        },
        Err(error) => failure_status(&error.message),
    };
    let _ = remote.output.send((Channel::Error, Bytes::from(status.to_string()))).await;
}

/// Copies streams until the process has exited and its output is drained. Returns the exit code, or 0 after a
/// detach.
async fn pump(session: Session, remote: &mut Remote, kind: SessionKind) -> Option<i32> {
    let Session { stdin, stdout, stderr, resize, exit } = session;
    let exited = CancellationToken::new();
    let outputs = [(Channel::Stdout, stdout), (Channel::Stderr, stderr)].map(|(channel, fd)| {
        let (output, exited) = (remote.output.clone(), exited.clone());
        async move {
            let Some(mut file) = fd.and_then(|fd| AsyncFile::new(fd).ok()) else { return };
            let mut buffer = vec![0; CHUNK];
            while let Some(count) = read(&mut file, &mut buffer, &exited).await {
                if output.send((channel, Bytes::copy_from_slice(&buffer[..count]))).await.is_err() {
                    return;
                }
            }
        }
    });
    let drain = async {
        let [stdout, stderr] = outputs;
        tokio::join!(stdout, stderr);
    };
    let input = async {
        if let Some(mut file) = stdin.and_then(|fd| AsyncFile::new(fd).ok()) {
            while let Some(bytes) = remote.stdin.recv().await {
                if file.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            // Dropping the pipe sends EOF to the process.
            drop(file);
            if kind == SessionKind::AttachUntilEof {
                tokio::time::sleep(DETACH_DELAY).await;
                // The output of a container that has exited is drained completely.
                if !exited.is_cancelled() {
                    return;
                }
            }
        }
        std::future::pending::<()>().await;
    };
    let sizes = async {
        while let Some(bytes) = remote.resize.recv().await {
            if let Some(size) = parse_size(&bytes) {
                let _ = resize.send(size).await;
            }
        }
        std::future::pending::<()>().await;
    };
    let disconnected = remote.output.closed();
    tokio::pin!(drain);
    let work = async {
        // Keep reading while waiting: a process blocked on a full pipe would never exit.
        let mut exit = exit;
        let code = tokio::select! {
            code = &mut exit => code.ok(),
            () = &mut drain => return exit.await.ok(),
        };
        // Drain with an idle timeout: the client may read slowly, and a background child may hold the pipe open
        // indefinitely.
        exited.cancel();
        drain.as_mut().await;
        code
    };
    tokio::select! {
        code = work => code,
        () = input => Some(0),
        () = sizes => None,
        () = disconnected => None,
    }
}

/// Reads command output. Returns the byte count, or `None` at EOF or on the idle timeout after exit.
async fn read(file: &mut AsyncFile, buffer: &mut [u8], exited: &CancellationToken) -> Option<usize> {
    let idle = async {
        exited.cancelled().await;
        tokio::time::sleep(DRAIN_IDLE_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        count = file.read(buffer) => count.ok().filter(|count| *count > 0),
        () = idle => None,
    }
}

fn parse_size(bytes: &[u8]) -> Option<(u16, u16)> {
    let value: Value = serde_json::from_slice(bytes).ok()?;
    let number = |key: &str| value[key].as_u64().and_then(|number| u16::try_from(number).ok());
    Some((number("Width")?, number("Height")?))
}

fn nonzero_exit_status(code: i32) -> Value {
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!("command terminated with non-zero exit code: error executing command, exit code {code}"),
        "reason": "NonZeroExitCode",
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}

fn failure_status(message: &str) -> Value {
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!("Internal error occurred: {message}"),
        "reason": "InternalError",
        "details": {"causes": [{"message": message}]},
        "code": 500,
    })
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use tokio::sync::oneshot;

    use super::*;

    fn pipe() -> (OwnedFd, OwnedFd) {
        rustix::pipe::pipe().expect("a pipe")
    }

    #[tokio::test]
    async fn output_is_drained_before_the_exit_status() {
        let (reader, writer) = pipe();
        let (exit, exited) = oneshot::channel();
        let (resize, _sizes) = mpsc::channel(1);
        let session = Session { stdin: None, stdout: Some(reader), stderr: None, resize, exit: exited };
        let (output, mut seen) = mpsc::channel(8);
        let (_stdin, stdin) = mpsc::channel(1);
        let (_size, sizes) = mpsc::channel(1);
        rustix::io::write(&writer, b"hello").expect("written");
        drop(writer);
        exit.send(3).expect("a receiver");
        run(Ok(session), Remote { stdin, resize: sizes, output }, SessionKind::Exec).await;
        assert_eq!(seen.recv().await, Some((Channel::Stdout, Bytes::from_static(b"hello"))));
        let (channel, status) = seen.recv().await.expect("a status");
        assert_eq!(channel, Channel::Error);
        let status: Value = serde_json::from_slice(&status).expect("JSON");
        assert_eq!(status["details"]["causes"][0], json!({"reason": "ExitCode", "message": "3"}));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_client_receives_all_output_after_exit() {
        const WRITTEN: usize = 2 * CHUNK;
        let (reader, writer) = pipe();
        let (exit, exited) = oneshot::channel();
        let (resize, _sizes) = mpsc::channel(1);
        let session = Session { stdin: None, stdout: Some(reader), stderr: None, resize, exit: exited };
        let (output, mut seen) = mpsc::channel(1);
        let ((_stdin, stdin), (_size, sizes)) = (mpsc::channel(1), mpsc::channel(1));
        assert_eq!(rustix::io::write(&writer, &vec![b'x'; WRITTEN]), Ok(WRITTEN));
        exit.send(0).expect("a receiver");
        let running = tokio::spawn(run(Ok(session), Remote { stdin, resize: sizes, output }, SessionKind::Exec));
        let mut read = 0;
        loop {
            tokio::time::sleep(10 * DRAIN_IDLE_TIMEOUT).await;
            match seen.recv().await.expect("a status at the end") {
                (Channel::Stdout, bytes) => read += bytes.len(),
                _ => break,
            }
        }
        assert_eq!(read, WRITTEN);
        running.await.expect("ended");
        // The pipe stayed open throughout, as it would with a background child.
        drop(writer);
    }

    #[tokio::test]
    async fn attach_succeeds_when_the_container_exits_nonzero() {
        let (reader, _) = pipe();
        let (exit, exited) = oneshot::channel();
        let (resize, _sizes) = mpsc::channel(1);
        let session = Session { stdin: None, stdout: Some(reader), stderr: None, resize, exit: exited };
        let (output, mut seen) = mpsc::channel(8);
        let ((_stdin, stdin), (_size, sizes)) = (mpsc::channel(1), mpsc::channel(1));
        exit.send(3).expect("a receiver");
        run(Ok(session), Remote { stdin, resize: sizes, output }, SessionKind::Attach).await;
        let (_, status) = seen.recv().await.expect("a status");
        let status: Value = serde_json::from_slice(&status).expect("JSON");
        assert_eq!(status["status"], "Success");
    }

    #[tokio::test]
    async fn end_of_input_detaches_from_a_container_that_keeps_stdin_open() {
        let (reader, writer) = pipe();
        let _container_side = writer.try_clone().expect("a descriptor");
        let ((_exit, exited), (resize, _sizes)) = (oneshot::channel(), mpsc::channel(1));
        let session = Session { stdin: Some(writer), stdout: Some(reader), stderr: None, resize, exit: exited };
        let (output, mut seen) = mpsc::channel(8);
        let ((stdin, input), (_size, sizes)) = (mpsc::channel(1), mpsc::channel(1));
        stdin.send(Bytes::from_static(b"x")).await.expect("sent");
        drop(stdin);
        let running = run(Ok(session), Remote { stdin: input, resize: sizes, output }, SessionKind::AttachUntilEof);
        tokio::time::timeout(Duration::from_secs(10), running).await.expect("detached");
        assert_eq!(seen.recv().await, Some((Channel::Stdout, Bytes::from_static(b"x"))));
        let (_, status) = seen.recv().await.expect("a status");
        assert_eq!(serde_json::from_slice::<Value>(&status).expect("JSON")["status"], "Success");
    }

    #[tokio::test]
    async fn the_end_of_stdin_reaches_the_process_while_it_runs() {
        let (reader, writer) = pipe();
        let (exit, exited) = oneshot::channel();
        let (resize, _sizes) = mpsc::channel(1);
        let session = Session { stdin: Some(writer), stdout: None, stderr: None, resize, exit: exited };
        let (output, _seen) = mpsc::channel(8);
        let (stdin, input) = mpsc::channel(1);
        let (_size, sizes) = mpsc::channel(1);
        let running = tokio::spawn(run(Ok(session), Remote { stdin: input, resize: sizes, output }, SessionKind::Exec));
        stdin.send(Bytes::from_static(b"ab")).await.expect("sent");
        drop(stdin);
        let mut file = AsyncFile::new(reader).expect("a pipe");
        let mut text = String::new();
        file.read_to_string(&mut text).await.expect("read to the end");
        assert_eq!(text, "ab");
        exit.send(0).expect("still running");
        running.await.expect("ended");
    }
}
