//! The options of alerts.

use anyhow::{Context, ensure};
use corten_config::Options;
use corten_http::Authorities;

use crate::target::Target;

const MAX_NAME_BYTES: usize = 63;

/// The options of alerts.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The targets, including that of the heartbeat.
    pub targets: Vec<Target>,
    /// Whether messages may quote logs.
    pub includes_logs: bool,
    /// CAs to trust besides the machine's, in PEM.
    pub ca: Option<String>,
    /// The name of the cluster.
    pub cluster: String,
    /// The epoch of the store, which tells a restored cluster from its original. It is 0 before the first restore.
    pub epoch: u64,
    /// The URL of the dashboard.
    pub dashboard: String,
}

impl Settings {
    /// Returns the settings, without those that derive from the cluster. No error contains a URL.
    pub fn of(options: &Options) -> anyhow::Result<Self> {
        let mut targets = Target::parse_all(&options.alert_url).context("cannot use --alert-url")?;
        let heartbeat = options.alert_heartbeat_url.as_deref().map(Target::heartbeat).transpose();
        targets.extend(heartbeat.context("cannot use --alert-heartbeat-url")?);
        let ca = options.text("alert-ca-file", options.alert_ca_file.as_deref())?;
        ca.as_ref()
            .map(|pem| Authorities::from_pem(pem.as_bytes()))
            .transpose()
            .context("cannot use --alert-ca-file")?;
        let cluster = options.alert_cluster_name.clone().unwrap_or_default();
        ensure!(
            cluster.len() <= MAX_NAME_BYTES && cluster.chars().all(|c| c.is_alphanumeric() || "-_. ".contains(c)),
            "--alert-cluster-name {cluster:?} must be at most {MAX_NAME_BYTES} bytes of letters, digits, spaces and -_."
        );
        Ok(Self { targets, includes_logs: options.alert_logs, ca, cluster, ..Self::default() })
    }
}
