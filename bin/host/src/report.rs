//! Startup result that a detached process sends to the command that started it.
//!
//! It is one JSON line on standard output, which is a pipe. Afterwards standard output is redirected to `/dev/null`.
//! The trial of a new binary reports in the same way to the previous release, so the format must not change.

use std::io::{BufRead, BufReader, Read, Write};

use anyhow::Context;
use corten_admin_api::problem::Problem;
use corten_config::Settings;
use serde::{Deserialize, Serialize};

/// The text that `up` and `install` print once the cluster has started.
pub(crate) fn summary(settings: &Settings, problems: &[Problem]) -> String {
    let state = if problems.iter().any(Problem::breaks_pods) { "started, but pods may not work" } else { "is ready" };
    let (name, url) = (&settings.node.name, settings.node.url());
    let mut lines = match settings.node.server {
        Some(_) => vec![format!("The worker {state}: node {name}, API server {url}")],
        None => vec![
            format!("The cluster {state}: node {name}, API server {url}"),
            format!(
                "Use it with any kubectl:\n    export KUBECONFIG={}\n    kubectl get nodes",
                settings.paths.kubeconfig.display()
            ),
        ],
    };
    lines.extend(settings.node.external_url().map(|url| format!("From other networks, the API server is {url}")));
    if settings.paths.external_runtime.is_none() {
        lines.push(format!(
            "Use this machine with docker:\n    export DOCKER_HOST=unix://{}",
            settings.paths.docker_socket().display()
        ));
    }
    lines.extend(problems.iter().map(Problem::to_string));
    lines.join("\n")
}

/// The startup result.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Report {
    /// The cluster serves and its node is Ready. Holds the [`summary`].
    Ready(String),
    /// Startup failed and the process is exiting. Holds the error.
    Failed(String),
    /// A signal has ended the trial of a new binary.
    Stopped,
}

impl Report {
    /// Sends the report. Fails if the parent has closed the pipe.
    pub(crate) fn send(&self) -> anyhow::Result<()> {
        let mut out = std::io::stdout().lock();
        writeln!(out, "{}", serde_json::to_string(self)?)
            .and_then(|()| out.flush())
            .context("the command that started this process is gone")?;
        let dev_null = std::fs::OpenOptions::new().write(true).open("/dev/null").context("cannot open /dev/null")?;
        rustix::stdio::dup2_stdout(&dev_null).context("cannot redirect standard output")
    }

    /// Waits for the report; `None` if the process exited without sending one.
    pub(crate) fn receive(pipe: impl Read) -> Option<Self> {
        let mut line = String::new();
        BufReader::new(pipe).read_line(&mut line).ok()?;
        serde_json::from_str(&line).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_one_line() {
        let text = serde_json::to_string(&Report::Failed("a\nb".to_owned())).expect("json") + "\n";
        assert_eq!(text.lines().count(), 1);
        assert_eq!(Report::receive(text.as_bytes()), Some(Report::Failed("a\nb".to_owned())));
        assert_eq!(Report::receive(&b""[..]), None);
    }
}
