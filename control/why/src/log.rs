//! Finds the lines of a container's log that state its error.

const TAIL_LINES: usize = 8;
const ERROR_LINES: usize = 12;
const MAX_LINE_BYTES: usize = 600;
/// How many messages from the end an error is still shown, and still taken for the reason of a failure.
const SHOWN_MESSAGES: usize = 60;
const DECISIVE_MESSAGES: usize = 12;

/// Lowercase marks of an error line, the most reliable first.
const MARKS: [&[&str]; 2] = [
    &[
        "fatal",
        "panic:",
        "panicked",
        "[emerg]",
        "[crit]",
        "caused by:",
        "error:",
        "error [",
        "exception:",
        "exception in",
    ],
    &[
        "error",
        "exception",
        "failed",
        "cannot",
        "can't",
        "could not",
        "unable to",
        "denied",
        "refused",
        "not found",
        "no such",
        "invalid",
        "unknown",
        "not defined",
        "required",
        "missing",
    ],
];
/// Marks of lines that are harmless, or only report that a child process has failed.
const NOISE: [&str; 9] =
    ["npm err", "error command failed", "elifecycle", "[warn]", "warning:", "info:", "[info]", "[notice]", "hint:"];

/// Marks that show an error even in the log of a program that runs, whose ordinary lines may hold any word.
const SEVERE: [&str; 23] = [
    "error]",
    "due to timeout",
    "eai_again",
    "etimedout",
    "eacces",
    "[alert]",
    "level=error",
    ":\"error\"",
    "\"level\":50",
    "\terror\t",
    " error ",
    "failed to ",
    " failed:",
    "unable to ",
    "could not ",
    "cannot ",
    "permission denied",
    "connection refused",
    "econnre",
    "enotfound",
    "timed out",
    "no such file",
    ": not found",
];
const MILD: [&str; 8] = [" info ", "level=info", ":\"info\"", "debug", " warn", "level=warn", ":\"warn", "favicon.ico"];
/// Marks of errors that a working program logs too, because of its clients, its probes or an optional feature.
const ROUTINE: [&str; 20] = [
    "response.status=4",
    "client closed",
    "client disconnected",
    "error: aborted",
    "context canceled",
    "duplicate key",
    "duplicate entry",
    "role \"root\" does not",
    "reset by peer",
    "broken pipe",
    "tls handshake error",
    "update check",
    "for updates",
    "telemetry",
    ".map http",
    ".php http",
    ".txt http",
    ".xml http",
    ".png http",
    "get /.",
];
/// The number of errors that are a series, and the most messages between two of them.
const MIN_SERIES: usize = 3;
const MAX_GAP: usize = 5;

/// A pod, and the node that serves requests about it.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PodOnNode {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) node: String,
}

/// A request for the end of a container's log.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Log {
    pub(crate) pod: PodOnNode,
    /// Empty for the only or the default one.
    pub(crate) container: String,
    pub(crate) previous: bool,
    /// The greatest age of its lines.
    pub(crate) since_seconds: Option<u32>,
}

/// The end of a log.
pub(crate) struct LogTail {
    lines: Vec<String>,
    /// The index of the error line.
    error: Option<usize>,
}

impl LogTail {
    pub(crate) fn new(text: &str) -> Self {
        let lines: Vec<String> = text.trim_end().lines().map(clean).collect();
        let recent: Vec<(usize, String)> = messages(&lines).take(SHOWN_MESSAGES).collect();
        let find = |recent: &[(usize, String)]| {
            MARKS.iter().find_map(|marks| Some(recent.iter().find(|(_, line)| has_any(line, marks))?.0))
        };
        let error = find(&recent[..recent.len().min(DECISIVE_MESSAGES)]).or_else(|| find(&recent));
        Self { lines, error }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.lines.iter().map(|line| line.len() + 32).sum()
    }

    /// Returns the last lines, preceded by the error if they do not include it.
    pub(crate) fn excerpt(&self) -> String {
        let start = self.lines.len().saturating_sub(TAIL_LINES);
        let error = self.error.unwrap_or(start).min(start);
        // A message may continue on the next lines, up to its stack trace.
        let is_frame =
            |line: &str| ["at ", "goroutine ", "from "].iter().any(|mark| line.trim_start().starts_with(mark));
        let details = self.lines[error..start].iter().take(ERROR_LINES).skip(1).take_while(|line| !is_frame(line));
        match error + 1 + details.count() {
            end if end < start => {
                format!("{}\n…\n{}", self.lines[error..end].join("\n"), self.lines[start..].join("\n"))
            }
            _ => {
                let mut lines = self.lines[error..].to_vec();
                lines.dedup();
                lines.join("\n")
            }
        }
    }

    /// Whether the last message is an error, or a series of errors has not ended.
    pub(crate) fn is_failing(&self) -> bool {
        let is_error = |line: &str| {
            let line = format!(" {line}");
            (has_any(&line, MARKS[0]) || has_any(&line, &SEVERE) || is_response(&line, &["500", "502", "503", "504"]))
                && !has_any(&line, &MILD)
        };
        // Lines that `messages` skips as harmless show here that the program has gone on.
        let is_message = |line: &&String| !line.starts_with([' ', '\t']) && line.contains(char::is_alphanumeric);
        let ranks = self.lines.iter().rev().filter(is_message).map(|line| line.to_ascii_lowercase()).enumerate();
        let errors = ranks.filter(|(_, line)| is_error(line) && !has_any(line, &NOISE)).map(|(rank, _)| rank);
        match Vec::from_iter(errors.take(MIN_SERIES))[..] {
            [0, ..] => true,
            [last, middle, first] => (last + 1..=MAX_GAP + 1).contains(&(middle - last).max(first - middle)),
            _ => false,
        }
    }

    /// Whether the last error is of a routine kind, or belongs to a bad request.
    pub(crate) fn has_routine_error(&self) -> bool {
        let error = self.error.map(|index| self.lines[index].to_ascii_lowercase()).unwrap_or_default();
        has_any(&error, &ROUTINE) || self.recent().next().is_some_and(|line| is_response(line, &["400", "409", "422"]))
    }

    /// Whether several lines of any level match, in lowercase.
    pub(crate) fn repeats(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.lines.iter().filter(|line| matches(&line.to_ascii_lowercase())).count() >= MIN_SERIES
    }

    /// Whether the last line is one of a loop.
    pub(crate) fn is_repeating(&self) -> bool {
        self.lines.iter().filter(|line| Some(*line) == self.lines.last()).count() >= MIN_SERIES
    }

    /// Returns the last messages, the last first.
    pub(crate) fn recent(&self) -> impl Iterator<Item = &str> {
        messages(&self.lines).take(DECISIVE_MESSAGES).map(|(index, _)| self.lines[index].as_str())
    }

    /// Returns the lines that may state the reason of a failure, the last first.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = &str> {
        let recent = messages(&self.lines).take(DECISIVE_MESSAGES).enumerate();
        let reasons = recent.filter(|(rank, (index, _))| *rank < 3 || Some(*index) == self.error);
        reasons.map(|(_, (index, _))| self.lines[index].as_str())
    }
}

/// Whether a line of an access log has one of these statuses: the first number after the path.
fn is_response(line: &str, statuses: &[&str]) -> bool {
    let status = line
        .split_once(" /")
        .and_then(|(_, rest)| rest.split(' ').skip(1).take(2).find(|word| word.parse::<u16>().is_ok()));
    status.is_some_and(|status| statuses.contains(&status))
}

pub(crate) fn has_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

/// Returns the index and the lowercase text of each message, the last first. Stack frames and usage texts are indented.
fn messages(lines: &[String]) -> impl Iterator<Item = (usize, String)> {
    let is_message = |line: &str| {
        let text = line.trim_start();
        let is_nested_cause = ["[cause]:", "error:", "--->"].iter().any(|start| text.starts_with(start));
        !text.is_empty() && (text.len() == line.len() || is_nested_cause) && !has_any(text, &NOISE)
    };
    lines.iter().map(|line| line.to_ascii_lowercase()).enumerate().rev().filter(move |(_, line)| is_message(line))
}

/// Removes colour codes, and shortens the line.
fn clean(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text += part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').strip_prefix('m').unwrap_or(part);
    }
    cut(&text, MAX_LINE_BYTES)
}

pub(crate) fn cut(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        text.to_owned()
    } else {
        format!("{}…", &text[..text.floor_char_boundary(max_bytes)])
    }
}
