//! The server's side of a command: its input, its output and its time limit.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::timeout;

/// Longer than a command waits for a certificate and for its services.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(15);
/// The time in which a command can undo its changes after SIGTERM.
const GRACE_PERIOD: Duration = Duration::from_mins(1);
/// The limit of each stream. The rest is discarded.
const MAX_OUTPUT_BYTES: u64 = 128 << 10;

/// A line of the response.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub(crate) enum Event {
    /// A line of the standard error.
    Progress { text: String },
    /// The last event. A command that was killed has no code.
    Exit { code: Option<i32>, stdout: String },
}

pub(crate) fn spawn(command: std::process::Command) -> io::Result<Child> {
    Command::from(command)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
}

/// Sends the progress of a command, and returns its exit. It continues if nobody receives the events.
pub(crate) async fn supervise(
    mut child: Child,
    input: &[u8],
    limit: Duration,
    events: &UnboundedSender<Event>,
) -> Event {
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let report = |text: String| drop(events.send(Event::Progress { text }));
    let write = async {
        // A child that fails before it reads its input says why.
        let _ = stdin?.write_all(input).await;
        Some(())
    };
    let wait = async {
        if let Ok(status) = timeout(limit, child.wait()).await {
            return status;
        }
        report(format!("error: the command is stopped, because it did not finish in {} s", limit.as_secs()));
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, Signal::TERM);
        }
        if timeout(GRACE_PERIOD, child.wait()).await.is_err() {
            let _ = child.start_kill();
        }
        child.wait().await
    };
    let mut lines = Vec::new();
    let (status, ..) =
        tokio::join!(wait, write, read_lines(stdout, |line| lines.push(line)), read_lines(stderr, report));
    Event::Exit { code: status.ok().and_then(|status| status.code()), stdout: lines.join("\n") }
}

/// Reads a stream to its end, so that the child never blocks on it.
async fn read_lines(stream: Option<impl AsyncRead + Unpin>, mut receive: impl FnMut(String)) {
    let Some(mut stream) = stream else { return };
    let mut lines = BufReader::new((&mut stream).take(MAX_OUTPUT_BYTES)).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        receive(String::from_utf8_lossy(&line).into_owned());
    }
    let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    fn shell(script: &str) -> Child {
        let mut command = std::process::Command::new("/bin/sh");
        command.args(["-c", script]);
        spawn(command).unwrap()
    }

    #[tokio::test]
    async fn a_command_finishes_without_a_client_and_with_bounded_output() {
        let child = shell("cat; head -c 1000000 /dev/zero; head -c 1000000 /dev/zero >&2; exit 3");
        let (sender, _) = unbounded_channel();
        let Event::Exit { code, stdout } = supervise(child, b"input", TIMEOUT, &sender).await else { panic!() };
        assert_eq!((code, &stdout[..5], stdout.len() as u64), (Some(3), "input", MAX_OUTPUT_BYTES));
    }

    #[tokio::test]
    async fn a_command_is_stopped_at_its_time_limit() {
        let (sender, mut events) = unbounded_channel();
        let exit = supervise(shell("exec sleep 600"), b"", Duration::from_millis(50), &sender).await;
        assert_eq!(exit, Event::Exit { code: None, stdout: String::new() });
        assert!(matches!(events.try_recv(), Ok(Event::Progress { text }) if text.contains("did not finish")));
    }
}
