//! Logging in runc's formats, which callers parse.

use std::fmt;
use std::fs::OpenOptions;
use std::path::Path;

use anyhow::Context;
use corten_base::Clock;
use serde_json::json;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    #[default]
    Text,
    Json,
}

/// Starts logging to `file`, or to standard error.
pub(super) fn start(file: Option<&Path>, format: Format, debug: bool) -> anyhow::Result<()> {
    let writer = match file {
        None => BoxMakeWriter::new(std::io::stderr),
        Some(file) => {
            let log = OpenOptions::new().create(true).append(true).open(file);
            BoxMakeWriter::new(log.with_context(|| format!("cannot open the log {}", file.display()))?)
        }
    };
    let level = if debug { Level::DEBUG } else { Level::WARN };
    tracing_subscriber::fmt().event_format(format).with_max_level(level).with_writer(writer).init();
    Ok(())
}

impl<S, N> FormatEvent<S, N> for Format
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut message = String::new();
        context.field_format().format_fields(Writer::new(&mut message), event)?;
        let level = match *event.metadata().level() {
            Level::ERROR => "error",
            Level::WARN => "warning",
            Level::INFO => "info",
            _ => "debug",
        };
        writer.write_str(&self.line(level, &message, &Clock::system().now().to_string()))
    }
}

impl Format {
    fn line(self, level: &str, message: &str, time: &str) -> String {
        match self {
            Self::Json => format!("{}\n", json!({"level": level, "msg": message, "time": time})),
            Self::Text => format!("time={time:?} level={level} msg={message:?}\n"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_match_the_runc_format() {
        let time = "2026-01-02T03:04:05Z";
        let line = Format::Json.line("error", "no \"room\"", time);
        assert_eq!(line, format!("{{\"level\":\"error\",\"msg\":\"no \\\"room\\\"\",\"time\":\"{time}\"}}\n"));
        assert_eq!(Format::Text.line("warning", "a", time), format!("time=\"{time}\" level=warning msg=\"a\"\n"));
    }
}
