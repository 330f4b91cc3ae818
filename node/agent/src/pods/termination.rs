//! Container termination messages.
//!
//! Behaviour: pkg/kubelet/kuberuntime/kuberuntime_container.go (getTerminationMessage) of Kubernetes v1.36.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use corten_api::api::core::v1::Container;

use crate::ports::ContainerState;

/// Maximum size in bytes of a message from the termination log, and of one taken from the container log.
const MAX_FILE_BYTES: u64 = 4096;
const MAX_LOG_BYTES: u64 = 2048;
const MAX_LOG_LINES: usize = 80;

/// Returns the message in `file`. If a failed container wrote none, returns the end of its log under
/// `FallbackToLogsOnError`.
pub(crate) fn message(container: &Container, state: &ContainerState, file: &Path, log: &Path) -> Option<String> {
    let text = tail(file, MAX_FILE_BYTES).filter(|text| !text.is_empty());
    let failed = state.exit.as_ref().is_some_and(|exit| exit.code != 0);
    let falls_back = container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
    if text.is_some() || !(failed && falls_back) {
        return text;
    }
    // Read extra to allow for the CRI prefix of each line.
    let log = tail(log, MAX_LOG_BYTES * 4)?;
    let lines: Vec<(&str, &str)> = log.lines().filter_map(parse_line).collect();
    let lines = &lines[lines.len().saturating_sub(MAX_LOG_LINES)..];
    let mut text: String = lines.iter().flat_map(|(text, end)| [*text, *end]).collect();
    let max = usize::try_from(MAX_LOG_BYTES).unwrap_or(usize::MAX);
    if text.len() > max {
        let start = (text.len() - max..=text.len()).find(|index| text.is_char_boundary(*index)).unwrap_or(0);
        text.drain(..start);
    }
    Some(text)
}

/// Returns the text of a CRI log line and its line ending, which is empty for a partial line.
fn parse_line(line: &str) -> Option<(&str, &str)> {
    let mut fields = line.splitn(4, ' ').skip(2);
    let end = if fields.next()? == "P" { "" } else { "\n" };
    Some((fields.next()?, end))
}

/// The last bytes of a file, as text.
fn tail(path: &Path, max: u64) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(max))).ok()?;
    let mut bytes = Vec::new();
    file.take(max).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use corten_base::Timestamp;

    use super::*;
    use crate::ports::Exit;

    #[test]
    fn the_file_takes_precedence_over_the_log() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, log) = (dir.path().join("message"), dir.path().join("0.log"));
        let stamp = "2026-01-01T00:00:00.000000000Z stderr F";
        std::fs::write(&log, format!("{stamp} one\n{stamp} two words\n")).expect("written");
        let container =
            |policy: &str| Container { termination_message_policy: Some(policy.to_owned()), ..Container::default() };
        let ended = |code| ContainerState {
            id: String::new(),
            name: String::new(),
            attempt: 0,
            image: String::new(),
            mounted: Vec::new(),
            pid: None,
            user: None,
            started_at: Timestamp::UNIX_EPOCH,
            exit: Some(Exit { code, signal: 0, oom_killed: false, at: Timestamp::UNIX_EPOCH }),
        };
        let fallback = container("FallbackToLogsOnError");
        assert_eq!(message(&fallback, &ended(1), &file, &log).as_deref(), Some("one\ntwo words\n"));
        assert_eq!(message(&fallback, &ended(0), &file, &log), None, "it did not fail");
        assert_eq!(message(&container("File"), &ended(1), &file, &log), None);
        std::fs::write(&log, format!("{stamp} one\n{} two\n", stamp.replace(" F", " P"))).expect("written");
        assert_eq!(message(&fallback, &ended(1), &file, &log).as_deref(), Some("one\ntwo"), "it ended within a line");
        std::fs::write(&file, "bye").expect("written");
        assert_eq!(message(&fallback, &ended(1), &file, &log).as_deref(), Some("bye"));
    }
}
