//! Snapshot options, of `corten up` and of `corten snapshot`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use corten_backup::{Location, S3Options, Schedule};
use corten_roles::BackupConfig;

use super::Values;

/// The names of all options in [`SnapshotArguments`].
pub(crate) const SNAPSHOT_OPTIONS: [&str; 7] = [
    "snapshot-interval",
    "snapshot-retention",
    "snapshot-dir",
    "snapshot-s3-endpoint",
    "snapshot-s3-region",
    "snapshot-s3-credentials-file",
    "snapshot-passphrase-file",
];
const DEFAULT_DIR: &str = "snapshots";

#[derive(clap::Args)]
#[command(next_help_heading = "Snapshots")]
pub(crate) struct SnapshotArguments {
    /// Time between scheduled snapshots; 0 disables them
    #[arg(long, value_name = "DURATION", default_value = "12h", value_parser = parse_interval)]
    snapshot_interval: Duration,
    /// Number of this server's scheduled snapshots to keep
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    snapshot_retention: u16,
    /// Directory for scheduled snapshots, or s3://BUCKET/PREFIX [default: snapshots in the data directory]
    #[arg(long, value_name = "LOCATION")]
    snapshot_dir: Option<Location>,
    #[command(flatten)]
    access: SnapshotAccess,
}

// Credentials and passphrase for a snapshot.
#[derive(Clone, clap::Args)]
pub(crate) struct SnapshotAccess {
    /// URL of an S3-compatible service, such as https://s3.example.com [default: $AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(long = "snapshot-s3-endpoint", value_name = "URL", value_parser = parse_endpoint)]
    endpoint: Option<String>,
    /// Region of the S3 bucket [default: $AWS_REGION, or us-east-1]
    #[arg(long = "snapshot-s3-region", value_name = "REGION", value_parser = parse_region)]
    region: Option<String>,
    /// File with aws_access_key_id and aws_secret_access_key [default: $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY]
    #[arg(long = "snapshot-s3-credentials-file", value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// File with the passphrase that encrypts snapshots [default: anyone who has a snapshot can read it]
    #[arg(long = "snapshot-passphrase-file", value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl SnapshotArguments {
    /// Builds the configuration of the schedule. Its files are read at each snapshot, so a missing one does not keep
    /// the cluster from starting.
    pub(crate) fn settings(&self, data_dir: &Path) -> anyhow::Result<BackupConfig> {
        let location = self.snapshot_dir.clone().unwrap_or_else(|| default_location(data_dir));
        let mut config = self.access.config(location);
        config.schedule.interval = self.snapshot_interval;
        config.schedule.retention = self.snapshot_retention.into();
        let Schedule { location, s3, interval, .. } = &config.schedule;
        if matches!(location, Location::S3 { .. }) && s3.credentials_file.is_none() && !interval.is_zero() {
            s3.check()?;
        }
        Ok(config)
    }
}

impl SnapshotAccess {
    /// Returns the configuration for a command, with the server's `options` as defaults. The default location is the
    /// directory of scheduled snapshots.
    pub(crate) fn resolve(
        &self,
        location: Option<&Location>,
        options: &Values,
        data_dir: &Path,
    ) -> anyhow::Result<BackupConfig> {
        let location = match (location, options.first("snapshot-dir")) {
            (Some(location), _) => location.clone(),
            (None, Some(text)) => text.parse().map_err(anyhow::Error::msg)?,
            (None, None) => default_location(data_dir),
        };
        ensure!(
            matches!(location, Location::S3 { .. }) || self.s3() == S3Options::default(),
            "the --snapshot-s3 options apply to s3:// URLs, and {location} is a local path"
        );
        let text = |name: &str| options.first(name).map(str::to_owned);
        let Self { endpoint, region, credentials_file, passphrase_file } = self.clone();
        let access = Self {
            endpoint: endpoint.or_else(|| text("snapshot-s3-endpoint")),
            region: region.or_else(|| text("snapshot-s3-region")),
            credentials_file: credentials_file.or_else(|| options.path("snapshot-s3-credentials-file")),
            passphrase_file: passphrase_file.or_else(|| options.path("snapshot-passphrase-file")),
        };
        Ok(access.config(location))
    }

    fn config(&self, location: Location) -> BackupConfig {
        let schedule = Schedule { location, s3: self.s3(), ..Schedule::default() };
        BackupConfig { schedule, passphrase_file: self.passphrase_file.clone() }
    }

    fn s3(&self) -> S3Options {
        let Self { endpoint, region, credentials_file, .. } = self.clone();
        S3Options { endpoint, region, credentials_file }
    }
}

fn default_location(data_dir: &Path) -> Location {
    Location::Local(data_dir.join(DEFAULT_DIR))
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = corten_agent::settings::parse_duration(text)?;
    let is_valid = interval.is_zero() || interval.as_secs() > 0;
    is_valid.then_some(interval).ok_or_else(|| "it must be at least 1s, or 0".to_owned())
}

fn parse_endpoint(text: &str) -> Result<String, &'static str> {
    let is_valid = text.parse::<http::Uri>().is_ok_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none() && !text.contains('@')
    });
    is_valid.then(|| text.to_owned()).ok_or("expected http://HOST[:PORT] or https://HOST[:PORT]")
}

fn parse_region(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    is_valid.then(|| text.to_owned()).ok_or("expected a name such as eu-west-1")
}
