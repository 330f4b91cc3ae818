//! Health checks as probes. There is no liveness probe, because Compose does not restart an unhealthy container.

use std::time::Duration;

use serde_json::{Value, json};

use super::container::escape;
use super::ports::Ports;
use super::{Service, Translator};
use crate::load::Node;

const DEFAULT_INTERVAL_SECONDS: u64 = 30;
const DEFAULT_START_INTERVAL_SECONDS: u64 = 5;
const DEFAULT_TIMEOUT_SECONDS: u64 = 30;
const DEFAULT_RETRIES: u64 = 3;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A health check, with times in seconds.
pub(super) struct Health {
    command: Vec<String>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u64,
}

impl Health {
    /// Returns the time after which Compose would have declared a container unhealthy that never passes its check.
    pub(super) fn deadline(&self) -> Duration {
        let checks = self.retries.saturating_add(1).saturating_mul(self.interval);
        Duration::from_secs(checks.saturating_add(self.start_period).saturating_add(self.timeout.min(10)))
    }

    fn probe(&self, period: u64, failures: u64) -> Value {
        json!({"exec": {"command": self.command}, "periodSeconds": period, "timeoutSeconds": self.timeout, "failureThreshold": failures})
    }
}

impl Translator<'_> {
    /// Returns a service's health check. The settings that the file lacks are those of the image's `HEALTHCHECK`.
    pub(super) fn health(&self, service: &Service<'_>) -> anyhow::Result<Option<Health>> {
        let (node, image) = (service.node, self.image_config(service).healthcheck);
        let mut test = node.texts("healthcheck.test");
        if test.is_empty() {
            test.extend(image.test.iter().map(String::as_str));
        }
        let command = match test[..] {
            _ if is_disabled(node) => return Ok(None),
            [] | ["NONE", ..] => return Ok(None),
            ["CMD", ref words @ ..] if !words.is_empty() => words.iter().copied().map(escape).collect(),
            ["CMD-SHELL", ref script @ ..] if !script.is_empty() => {
                vec!["/bin/sh".to_owned(), "-c".to_owned(), escape(&script.join(" "))]
            }
            _ => return Err(service.error("healthcheck.test", "must be NONE, or CMD or CMD-SHELL and a command")),
        };
        let first_set = |own: Option<u64>, inherited: u64, default: u64| {
            [own.unwrap_or(0), inherited].into_iter().find(|value| *value > 0).unwrap_or(default)
        };
        let seconds = |key: &str, nanos: u64, default: u64| {
            let inherited = nanos.div_ceil(NANOS_PER_SECOND);
            first_set(node.seconds(&format!("healthcheck.{key}")), inherited, default)
        };
        Ok(Some(Health {
            command,
            interval: seconds("interval", image.interval, DEFAULT_INTERVAL_SECONDS),
            timeout: seconds("timeout", image.timeout, DEFAULT_TIMEOUT_SECONDS),
            start_period: seconds("start_period", image.start_period, 0),
            start_interval: seconds("start_interval", image.start_interval, DEFAULT_START_INTERVAL_SECONDS),
            retries: first_set(node.count("healthcheck.retries"), image.retries, DEFAULT_RETRIES),
        }))
    }

    /// Explains why a service has no health check. `None` while its image, which may have one, is still to come.
    pub(super) fn missing_health_check(&self, name: &str) -> Option<String> {
        let image =
            if self.target.image_config(name).is_some() { "has no HEALTHCHECK" } else { "is not available to read" };
        (!self.target.images_pending).then(|| format!("{name} has no `healthcheck.test`, and its image {image}"))
    }

    /// Adds the probes for the health check, or else for a connection to the first TCP port.
    pub(super) fn add_probes(
        &mut self,
        service: &Service<'_>,
        health: Option<&Health>,
        ports: &Ports,
        container: &mut Value,
    ) {
        let unlimited = u64::from(i32::MAX.unsigned_abs());
        if let Some(health) = health {
            container["readinessProbe"] = health.probe(health.interval, health.retries);
            if health.start_period > 0 && health.start_interval < health.interval {
                container["startupProbe"] = health.probe(health.start_interval, unlimited);
            }
        } else if !is_disabled(service.node) {
            if let Some(reason) = service.node.get("healthcheck").and(self.missing_health_check(service.name)) {
                self.warn(service, "healthcheck", &format!("ignored: {reason}"));
            }
            // In a shared network namespace, the port may be that of another service.
            let is_listener = !self.lends_network(service) && self.network_owner(service.node).is_none();
            if let Some((port, _)) =
                ports.declared.iter().find(|(_, protocol)| protocol == "TCP").filter(|_| is_listener)
            {
                container["startupProbe"] =
                    json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": unlimited});
            }
        }
    }
}

fn is_disabled(service: &Node) -> bool {
    service.flag("healthcheck.disable") || service.texts("healthcheck.test").first() == Some(&"NONE")
}
