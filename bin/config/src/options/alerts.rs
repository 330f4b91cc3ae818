//! Options of alerts.

use anyhow::{Context, ensure};
use corten_alerts::{Settings, Target};
use corten_http::Authorities;

use super::Options;

const MAX_NAME_BYTES: usize = 63;

impl Options {
    /// Returns the settings, without those that derive from the cluster. No error contains a URL.
    pub fn alerts(&self) -> anyhow::Result<Settings> {
        let mut targets = Target::parse_all(&self.alert_url).context("cannot use --alert-url")?;
        let heartbeat = self.alert_heartbeat_url.as_deref().map(Target::heartbeat).transpose();
        targets.extend(heartbeat.context("cannot use --alert-heartbeat-url")?);
        let ca = self.text("alert-ca-file", self.alert_ca_file.as_deref())?;
        ca.as_ref()
            .map(|pem| Authorities::from_pem(pem.as_bytes()))
            .transpose()
            .context("cannot use --alert-ca-file")?;
        let cluster = self.alert_cluster_name.clone().unwrap_or_default();
        ensure!(
            cluster.len() <= MAX_NAME_BYTES && cluster.chars().all(|c| c.is_alphanumeric() || "-_. ".contains(c)),
            "--alert-cluster-name {cluster:?} must be at most {MAX_NAME_BYTES} bytes of letters, digits, spaces and -_."
        );
        Ok(Settings { targets, includes_logs: self.alert_logs, ca, cluster, ..Settings::default() })
    }
}
