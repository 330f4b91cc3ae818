//! Options of the audit log.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_apiserver::{AuditConfig, AuditFile, AuditPolicy};
use corten_config::Options;

const DEFAULT_MAX_MIB: u32 = 100;
const DEFAULT_MAX_BACKUPS: usize = 10;

/// Reads the policy. Returns `None` if auditing is off.
pub(crate) fn audit(options: &Options) -> anyhow::Result<Option<AuditConfig>> {
    let rotates = options.audit_log_maxsize.is_some()
        || options.audit_log_maxbackup.is_some()
        || options.audit_log_maxage.is_some();
    let path = options.audit_log_path.as_deref().filter(|path| *path != Path::new("-"));
    ensure!(
        !rotates || path.is_some(),
        "--audit-log-maxsize, --audit-log-maxbackup and --audit-log-maxage require a file as --audit-log-path"
    );
    let policy_file = match (&options.audit_policy_file, &options.audit_log_path) {
        (None, None) => return Ok(None),
        (Some(file), Some(_)) => file,
        (Some(_), None) => bail!("--audit-policy-file requires --audit-log-path: a file, or - for standard output"),
        (None, Some(_)) => {
            bail!("--audit-log-path requires --audit-policy-file, which selects the requests to log")
        }
    };
    let parse = |content: &[u8]| Ok(AuditPolicy::parse(content)?);
    let policy = options.parse_file("audit-policy-file", Some(policy_file), parse)?.context("there is no policy")?;
    let file = path.map(|path| AuditFile {
        path: path.to_owned(),
        max_bytes: u64::from(options.audit_log_maxsize.unwrap_or(DEFAULT_MAX_MIB)) << 20,
        max_backups: Some(options.audit_log_maxbackup.unwrap_or(DEFAULT_MAX_BACKUPS)).filter(|count| *count > 0),
        max_age: options
            .audit_log_maxage
            .filter(|days| *days > 0)
            .map(|days| Duration::from_hours(24 * u64::from(days))),
    });
    Ok(Some(AuditConfig { policy, file }))
}
