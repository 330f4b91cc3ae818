//! Faults that cause alerts during the soak test: pods that fit no node, each with a new name.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_e2e::alerts::Webhook;
use corten_testkit::Sandbox;

const INTERVAL: Duration = Duration::from_secs(20);
/// An alert is sent after a minute, and its fault is found within 20 s.
const LIFETIME: Duration = Duration::from_mins(2);
const OVERRIDES: &str = r#"--overrides={"spec": {"nodeSelector": {"disk": "none"}}}"#;

#[derive(Default)]
pub(super) struct Faults {
    /// The names and creation times of those that exist, oldest first.
    current: VecDeque<(String, Instant)>,
    ended: Vec<String>,
}

impl Faults {
    /// Creates and ends the faults that are due.
    pub(super) fn advance(&mut self, sandbox: &Sandbox) -> Result<()> {
        if self.current.back().is_none_or(|(_, created)| created.elapsed() >= INTERVAL) {
            let name = format!("fault-{}", self.ended.len() + self.current.len());
            sandbox.kubectl(["run", &name, "--image=localhost/testbox:v1", OVERRIDES]).run()?;
            self.current.push_back((name, Instant::now()));
        }
        self.end_due(sandbox)
    }

    fn end_due(&mut self, sandbox: &Sandbox) -> Result<()> {
        while let Some((name, _)) = self.current.pop_front_if(|(_, created)| created.elapsed() >= LIFETIME) {
            sandbox.kubectl(["delete", "pod", &name]).run()?;
            self.ended.push(name);
        }
        Ok(())
    }

    /// Lets the remaining faults end, and returns the number of alerts. Fails unless each fault was reported and resolved
    /// once, and nothing else was.
    pub(super) fn finish(mut self, sandbox: &Sandbox, webhook: &Webhook) -> Result<usize> {
        while let Some((_, created)) = self.current.front() {
            std::thread::sleep(LIFETIME.saturating_sub(created.elapsed()));
            self.end_due(sandbox)?;
        }
        let messages = |name| ["firing", "resolved"].map(|state| format!("{state} NodeSelectorMismatch pod/{name}"));
        let mut expected: Vec<String> = self.ended.iter().flat_map(messages).collect();
        expected.sort();
        let found = webhook.wait_for_alerts(expected.len())?;
        let unexpected: Vec<&String> = found.iter().filter(|message| !expected.contains(message)).collect();
        ensure!(found == expected, "{} messages for {} faults, with {unexpected:?}", found.len(), self.ended.len());
        Ok(self.ended.len())
    }
}
