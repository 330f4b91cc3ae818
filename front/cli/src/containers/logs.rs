//! `corten logs`.

use std::process::ExitCode;

use anyhow::Result;
use corten_base::{Clock, duration};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use super::container_path;
use super::output::{BROKEN_PIPE, Output};
use crate::{ApiError, Client, printable};

/// The arguments of `corten logs`.
#[derive(clap::Args)]
pub struct Logs {
    /// Keep printing until the container exits
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end
    #[arg(short = 'n', long, value_name = "LINES", default_value = "all", value_parser = tail)]
    tail: String,
    /// Start each line with its time
    #[arg(short, long)]
    timestamps: bool,
    /// Show only later lines: a duration such as 10m, an RFC 3339 time, or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, Clock::system().now()))]
    since: Option<Timestamp>,
    /// Container name or ID
    container: String,
}

impl Logs {
    /// Prints the log.
    pub async fn run(&self, client: &Client) -> Result<ExitCode> {
        let inspect = async { client.get(&container_path(&self.container, "/json")?).send().await };
        let container: Value = inspect.await.map_err(|error| self.with_hint(error))?.json().await?;
        let mut request = client.get(&container_path(&self.container, "/logs")?).query("tail", &self.tail);
        for (name, value) in
            [("stdout", true), ("stderr", true), ("follow", self.follow), ("timestamps", self.timestamps)]
        {
            request = request.query(name, value);
        }
        if let Some(since) = self.since.map(|since| since.max(Timestamp::UNIX_EPOCH)) {
            request = request.query("since", format_args!("{}.{:09}", since.as_second(), since.subsec_nanosecond()));
        }
        let (mut response, mut output) = (request.send().await?, Output::new(container["Config"]["Tty"] == true));
        while let Some(chunk) = response.chunk().await? {
            if !output.write(&chunk).await? {
                return Ok(BROKEN_PIPE.into());
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// The name may be that of a pod.
    fn with_hint(&self, error: anyhow::Error) -> anyhow::Error {
        let is_missing =
            error.downcast_ref::<ApiError>().is_some_and(|error| error.status == http::StatusCode::NOT_FOUND);
        if !is_missing && !self.container.contains('/') {
            return error;
        }
        let name = printable(&self.container);
        let object = if name.contains('/') { name.to_string() } else { format!("pod/{name}") };
        anyhow::anyhow!(
            "{error}\nhint: this command is for Docker containers; for pods, run `corten tail {object}` or `kubectl logs {object}`"
        )
    }
}

fn tail(text: &str) -> Result<String, &'static str> {
    (text == "all" || text.parse::<u64>().is_ok()).then(|| text.to_owned()).ok_or("expected a number or `all`")
}

/// Parses a time. One without an offset is local.
fn time(text: &str, now: Timestamp) -> Result<Timestamp, &'static str> {
    let unix = || Timestamp::UNIX_EPOCH.checked_add(duration::parse_lenient(&format!("{text}s"))?).ok();
    let local = || Some(text.parse::<jiff::civil::DateTime>().ok()?.to_zoned(TimeZone::system()).ok()?.timestamp());
    let ago = || now.checked_sub(duration::parse_lenient(text)?).ok();
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let parsed = if is_number { unix() } else { text.parse().ok().or_else(local).or_else(ago) };
    parsed.ok_or("expected a duration such as 10m, an RFC 3339 time, or Unix seconds")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative() {
        let now = "2026-01-02T00:00:00Z".parse().unwrap();
        for (text, expected) in [
            ("86400.5", "1970-01-02T00:00:00.5Z"),
            ("2026-01-01T01:00:00+01:00", "2026-01-01T00:00:00Z"),
            ("1h30m", "2026-01-01T22:30:00Z"),
        ] {
            assert_eq!(time(text, now).unwrap().to_string(), expected);
        }
        assert!(time("yesterday", now).is_err());
    }
}
