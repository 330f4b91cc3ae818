//! Options of the audit log.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_apiserver::{AuditConfig, AuditFile, AuditPolicy};

/// The names of all options in [`AuditArguments`]. They are saved, and apply only to servers.
pub(crate) const AUDIT_OPTIONS: [&str; 5] =
    ["audit-policy-file", "audit-log-path", "audit-log-maxsize", "audit-log-maxbackup", "audit-log-maxage"];
const DEFAULT_MAX_MIB: u32 = 100;
const DEFAULT_MAX_BACKUPS: usize = 10;

#[derive(clap::Args)]
#[command(next_help_heading = "Audit log")]
pub(crate) struct AuditArguments {
    /// An audit.k8s.io/v1 Policy, which selects the requests to log
    #[arg(long, value_name = "FILE")]
    audit_policy_file: Option<PathBuf>,
    /// The audit log, or - for standard output
    #[arg(long, value_name = "OUTPUT")]
    audit_log_path: Option<PathBuf>,
    /// Size in MiB at which the audit log is rotated [default: 100]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    audit_log_maxsize: Option<u32>,
    /// Number of rotated audit logs to keep; 0 keeps all [default: 10]
    #[arg(long, value_name = "N")]
    audit_log_maxbackup: Option<usize>,
    /// Days to keep rotated audit logs; 0 sets no limit [default: 0]
    #[arg(long, value_name = "DAYS")]
    audit_log_maxage: Option<u32>,
}

impl AuditArguments {
    /// Reads the policy. Returns `None` if auditing is off.
    pub(crate) fn settings(&self) -> anyhow::Result<Option<AuditConfig>> {
        let rotates =
            self.audit_log_maxsize.is_some() || self.audit_log_maxbackup.is_some() || self.audit_log_maxage.is_some();
        let path = self.audit_log_path.as_deref().filter(|path| *path != Path::new("-"));
        ensure!(
            !rotates || path.is_some(),
            "--audit-log-maxsize, --audit-log-maxbackup and --audit-log-maxage require a file as --audit-log-path"
        );
        let policy_file = match (&self.audit_policy_file, &self.audit_log_path) {
            (None, None) => return Ok(None),
            (Some(file), Some(_)) => file,
            (Some(_), None) => bail!("--audit-policy-file requires --audit-log-path: a file, or - for standard output"),
            (None, Some(_)) => {
                bail!("--audit-log-path requires --audit-policy-file, which selects the requests to log")
            }
        };
        let policy = read_policy(policy_file)
            .with_context(|| format!("cannot use --audit-policy-file {}", policy_file.display()))?;
        let file = path.map(|path| AuditFile {
            path: path.to_owned(),
            max_bytes: u64::from(self.audit_log_maxsize.unwrap_or(DEFAULT_MAX_MIB)) << 20,
            max_backups: Some(self.audit_log_maxbackup.unwrap_or(DEFAULT_MAX_BACKUPS)).filter(|count| *count > 0),
            max_age: self
                .audit_log_maxage
                .filter(|days| *days > 0)
                .map(|days| Duration::from_hours(24 * u64::from(days))),
        });
        Ok(Some(AuditConfig { policy, file }))
    }
}

fn read_policy(path: &Path) -> anyhow::Result<AuditPolicy> {
    Ok(AuditPolicy::parse(&super::read_small_file(path)?)?)
}
