//! Exec probes.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use corten_streams::AsyncFile;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;

use super::result::ProbeResult;
use crate::ports::{ExecSpec, Runtime};

/// Maximum command output retained, in bytes.
const OUTPUT_MAX: usize = 10 * 1024;
/// Time to wait for remaining output after the command exits. Its child processes may hold the pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);

pub(super) async fn run(
    runtime: &Arc<dyn Runtime>,
    pod_uid: &str,
    id: &str,
    command: &[String],
    timeout: Duration,
) -> ProbeResult {
    let spec = ExecSpec { args: command.to_vec(), tty: false, stdin: false, live: false };
    let run = async {
        let session = match runtime.exec(pod_uid, id, spec).await {
            Ok(session) => session,
            Err(error) => return ProbeResult::Unknown(error.message),
        };
        let output = Arc::new(Mutex::new(Vec::new()));
        let streams = [session.stdout, session.stderr].into_iter().flatten();
        let mut reading = std::pin::pin!(futures::future::join_all(streams.map(|stream| read(stream, &output))));
        let mut exit = session.exit;
        let code = tokio::select! {
            code = &mut exit => {
                let _ = tokio::time::timeout(DRAIN_TIMEOUT, reading).await;
                code
            }
            _ = &mut reading => exit.await,
        };
        match code {
            Ok(0) => ProbeResult::Healthy,
            Ok(_) => ProbeResult::Unhealthy(text(&output)),
            // A runtime that returns all output at exit puts the exec error there.
            Err(_) => ProbeResult::Unknown(match text(&output) {
                message if message.is_empty() => "the command's exit code was lost".to_owned(),
                message => message,
            }),
        }
    };
    match tokio::time::timeout(timeout, run).await {
        Ok(response) => response,
        Err(_) => ProbeResult::Unhealthy(format!(
            "command timed out: {:?} timed out after {}s",
            command.join(" "),
            timeout.as_secs()
        )),
    }
}

fn text(output: &Mutex<Vec<u8>>) -> String {
    String::from_utf8_lossy(&output.lock()).into_owned()
}

/// Reads a stream to EOF. Output beyond the limit is discarded so that the command does not block.
async fn read(stream: OwnedFd, output: &Mutex<Vec<u8>>) {
    let Ok(mut stream) = AsyncFile::new(stream) else { return };
    let mut buffer = vec![0; 4096];
    while let Ok(count) = stream.read(&mut buffer).await {
        if count == 0 {
            return;
        }
        let mut output = output.lock();
        let remaining = OUTPUT_MAX.saturating_sub(output.len());
        output.extend_from_slice(&buffer[..count.min(remaining)]);
    }
}
