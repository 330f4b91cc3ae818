//! SPDY client for exec and attach: presents a remote command as a local session.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::fd::OwnedFd;

use bytes::Bytes;
use corten_streams::AsyncFile;
use futures::future::join_all;
use rustix::pipe::{PipeFlags, pipe_with};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf};
use tokio::sync::{mpsc, oneshot};

use super::frame::{self, Frame};
use super::headers::Headers;
use super::{channel_name, write};
use crate::ports::Session;
use crate::serve::Upgraded;
use crate::serve::streams::{Channel, StreamOptions};

/// Maximum size of the final status, in bytes.
const STATUS_LIMIT: usize = 64 * 1024;
/// Exit code for a command that could not be run, as in shells.
const CANNOT_RUN: i32 = 126;

/// Channels by stream ID.
type Streams = BTreeMap<u32, Channel>;

/// Result of a session.
#[derive(Debug, PartialEq, Eq)]
enum SessionResult {
    /// The command exited with this code.
    Exit(i32),
    /// The command could not be run or the connection failed, with the reason.
    Failed(String),
}

/// Opens the streams of a remote command on a `SPDY/3.1` connection that negotiated `v4.channel.k8s.io`. A failure to
/// run the command is written to its stderr, because it is only known after the streams are open.
///
/// # Errors
/// If the process has run out of file descriptors.
pub fn remote_session<S: Upgraded>(connection: S, stdin: bool, tty: bool) -> io::Result<Session> {
    let streams: Streams =
        (1..).step_by(2).zip(StreamOptions { stdin, stdout: true, stderr: !tty, tty }.channels()).collect();
    let number =
        |channel: Channel| streams.iter().find(|(_, candidate)| **candidate == channel).map(|(number, _)| *number);
    let (frames, queue) = mpsc::channel(8);
    for (&stream, &channel) in &streams {
        let headers = Headers::from([("streamtype".to_owned(), channel_name(channel).to_owned())]);
        // The queue has capacity for all of them.
        let _ = frames.try_send(Frame::SynStream { stream, headers, fin: false });
    }

    let (mut outputs, mut writers) = (HashMap::new(), Vec::new());
    let mut output = |channel: Channel| -> io::Result<Option<OwnedFd>> {
        if number(channel).is_none() {
            return Ok(None);
        }
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        let (sender, receiver) = mpsc::channel(2);
        writers.push(write_to_pipe(AsyncFile::new(writer)?, receiver));
        outputs.insert(channel, sender);
        Ok(Some(reader))
    };
    let (stdout, stderr) = (output(Channel::Stdout)?, output(Channel::Stderr)?);
    let stdin = match number(Channel::Stdin) {
        Some(stream) => {
            let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
            tokio::spawn(send_input(AsyncFile::new(reader)?, stream, frames.clone()));
            Some(writer)
        }
        None => None,
    };
    let (resize, sizes) = mpsc::channel(4);
    if let Some(stream) = number(Channel::Resize) {
        tokio::spawn(send_sizes(sizes, stream, frames.clone()));
    }

    let (reader, writer) = tokio::io::split(connection);
    let (mut ended, exit) = oneshot::channel();
    tokio::spawn(async move {
        let error_output = outputs.get(&Channel::Stderr).or(outputs.get(&Channel::Stdout)).cloned();
        let work = async {
            // Keep reading and writing until the server ends the session.
            let end = tokio::select! {
                end = read(reader, &streams, outputs, frames) => end,
                Err(error) = write(writer, queue) => connection_failed(&error),
            };
            match (end, error_output) {
                (SessionResult::Exit(code), _) => code,
                (SessionResult::Failed(why), Some(error_output)) => {
                    let _ = error_output.send(Bytes::from(format!("{why}\n"))).await;
                    CANNOT_RUN
                }
                (SessionResult::Failed(_), None) => CANNOT_RUN,
            }
        };
        let (code, _) = tokio::select! {
            both = async { tokio::join!(work, join_all(writers)) } => both,
            // The caller dropped the session.
            () = ended.closed() => return,
        };
        let _ = ended.send(code);
    });
    Ok(Session { stdin, stdout, stderr, resize, exit })
}

fn connection_failed(error: &io::Error) -> SessionResult {
    SessionResult::Failed(format!("lost connection to the container runtime: {error}"))
}

/// Writes received chunks to a pipe until the channel or the pipe is closed.
async fn write_to_pipe(mut pipe: AsyncFile, mut bytes: mpsc::Receiver<Bytes>) {
    while let Some(bytes) = bytes.recv().await {
        if pipe.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn send_input(mut pipe: AsyncFile, stream: u32, frames: mpsc::Sender<Frame>) {
    let mut buffer = vec![0; 32 * 1024];
    loop {
        let count = pipe.read(&mut buffer).await.unwrap_or(0);
        let bytes = Bytes::copy_from_slice(&buffer[..count]);
        if frames.send(Frame::Data { stream, bytes, fin: count == 0 }).await.is_err() || count == 0 {
            return;
        }
    }
}

async fn send_sizes(mut sizes: mpsc::Receiver<(u16, u16)>, stream: u32, frames: mpsc::Sender<Frame>) {
    while let Some((width, height)) = sizes.recv().await {
        let bytes = Bytes::from(json!({"Width": width, "Height": height}).to_string());
        if frames.send(Frame::Data { stream, bytes, fin: false }).await.is_err() {
            return;
        }
    }
}

/// Dispatches incoming frames until the server sends the final status.
async fn read<S: Upgraded>(
    mut from: ReadHalf<S>,
    streams: &Streams,
    outputs: HashMap<Channel, mpsc::Sender<Bytes>>,
    frames: mpsc::Sender<Frame>,
) -> SessionResult {
    let (mut decoder, mut status) = (frame::Decoder::new(), Vec::new());
    loop {
        let frame = match frame::read(&mut from, &mut decoder).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return SessionResult::Failed("the container runtime closed the connection".to_owned()),
            Err(error) => return connection_failed(&error),
        };
        match frame {
            Frame::Data { stream, bytes, fin } => match streams.get(&stream) {
                Some(Channel::Error) => {
                    status.extend_from_slice(&bytes);
                    if let Some(end) = parse_status(&status) {
                        return end;
                    }
                    if fin || status.len() > STATUS_LIMIT {
                        return SessionResult::Failed(String::from_utf8_lossy(&status).into_owned());
                    }
                }
                Some(channel) => {
                    if let Some(output) = outputs.get(channel) {
                        // Output is discarded if its reader is closed.
                        let _ = output.send(bytes).await;
                    }
                }
                None => {}
            },
            Frame::Ping { id } if id % 2 == 0 => drop(frames.send(Frame::Ping { id }).await),
            _ => {}
        }
    }
}

/// Parses the final `metav1.Status`, which carries the exit code as a cause. Returns `None` if it is incomplete.
fn parse_status(status: &[u8]) -> Option<SessionResult> {
    let status: Value = serde_json::from_slice(status).ok()?;
    if status["status"] == "Success" {
        return Some(SessionResult::Exit(0));
    }
    let causes = status["details"]["causes"].as_array();
    let code = causes.into_iter().flatten().find(|cause| cause["reason"] == "ExitCode");
    let code = code.and_then(|cause| cause["message"].as_str()?.parse().ok());
    Some(code.map_or_else(
        || SessionResult::Failed(status["message"].as_str().unwrap_or("the command failed").to_owned()),
        SessionResult::Exit,
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::serve::spdy::remote;
    use crate::serve::streams::{SessionKind, StreamOptions, run};

    /// Returns a client session connected to this crate's SPDY server, which serves `command`.
    async fn session_over_spdy(command: Session, stdin: bool, tty: bool) -> Session {
        let (near, far) = tokio::io::duplex(4096);
        tokio::spawn(async move {
            let options = StreamOptions { stdin, stdout: true, stderr: !tty, tty };
            let (remote, protocol) =
                remote(far, options, crate::serve::budget::session_with_spare(1 << 20)).await.expect("opened");
            run(Ok(command), remote, SessionKind::Exec).await;
            let _ = protocol.await;
        });
        remote_session(near, stdin, tty).expect("a session")
    }

    async fn read_all(from: Option<OwnedFd>) -> String {
        let mut text = String::new();
        let mut file = AsyncFile::new(from.expect("a stream")).expect("a pipe");
        file.read_to_string(&mut text).await.expect("read to its end");
        text
    }

    #[tokio::test]
    async fn input_output_and_exit_code_pass_through() {
        let (input, stdin) = pipe_with(PipeFlags::CLOEXEC).expect("a pipe");
        let (stdout, output) = pipe_with(PipeFlags::CLOEXEC).expect("a pipe");
        let (ended, exit) = oneshot::channel();
        let resize = mpsc::channel(1).0;
        // The command copies its input to its output and exits with 7.
        tokio::spawn(async move {
            let mut text = Vec::new();
            AsyncFile::new(input).expect("a pipe").read_to_end(&mut text).await.expect("read");
            AsyncFile::new(output).expect("a pipe").write_all(&text).await.expect("written");
            ended.send(7)
        });
        let command = Session { stdin: Some(stdin), stdout: Some(stdout), stderr: None, resize, exit };
        let mut session = session_over_spdy(command, true, false).await;
        let mut typed = AsyncFile::new(session.stdin.take().expect("stdin")).expect("a pipe");
        let text = "0123456789".repeat(20_000);
        let (expected, reading) = (text.clone(), tokio::spawn(read_all(session.stdout.take())));
        typed.write_all(text.as_bytes()).await.expect("taken");
        drop(typed);
        assert!(reading.await.expect("read") == expected);
        assert_eq!(read_all(session.stderr.take()).await, "");
        assert_eq!(tokio::time::timeout(Duration::from_secs(5), session.exit).await.expect("in time"), Ok(7));
    }

    #[tokio::test]
    async fn server_disconnect_reports_cannot_run() {
        let (near, far) = tokio::io::duplex(4096);
        let mut session = remote_session(near, false, false).expect("a session");
        drop(far);
        assert!(read_all(session.stderr.take()).await.contains("container runtime"));
        assert_eq!(session.exit.await, Ok(CANNOT_RUN));
    }

    #[test]
    fn statuses_are_parsed() {
        assert_eq!(parse_status(br#"{"metadata":{},"status":"Success"}"#), Some(SessionResult::Exit(0)));
        let code = br#"{"status":"Failure","reason":"NonZeroExitCode","message":"x",
            "details":{"causes":[{"reason":"ExitCode","message":"3"}]}}"#;
        assert_eq!(parse_status(code), Some(SessionResult::Exit(3)));
        let failed = br#"{"status":"Failure","message":"no such file","reason":"InternalError"}"#;
        assert_eq!(parse_status(failed), Some(SessionResult::Failed("no such file".to_owned())));
        assert_eq!(parse_status(br#"{"status":"Fail"#), None);
    }
}
