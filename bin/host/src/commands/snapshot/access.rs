//! The options of `corten up` that `corten snapshot` takes too: credentials and the passphrase.

use anyhow::ensure;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use corten_backup::Location;
use corten_config::Values;
use corten_config::options::{self, BackupConfig};

use super::server_dir::ServerDir;

const S3: &str = "snapshot-s3-";
const PASSPHRASE: &str = "snapshot-passphrase-file";

pub(in crate::commands) struct SnapshotAccess(Values);

impl SnapshotAccess {
    /// Returns the configuration for a command, with the options of this machine's server as defaults. The default
    /// location is the directory of scheduled snapshots.
    pub(super) fn resolve(
        &self,
        location: Option<&Location>,
        server: Option<&ServerDir>,
    ) -> anyhow::Result<BackupConfig> {
        let mut values = self.0.clone();
        if let Some(ServerDir { options, settings, .. }) = server {
            values = values.over(&options.filter(|name| name.starts_with("snapshot-")));
            values.set("data-dir", settings.paths.data_dir.display());
        }
        let mut config = values.parse()?.backup();
        if let Some(location) = location {
            config.schedule.location = location.clone();
        }
        let location = &config.schedule.location;
        let is_s3 = matches!(location, Location::S3 { .. });
        ensure!(
            is_s3 || !self.0.0.keys().any(|name| name.starts_with(S3)),
            "the --snapshot-s3 options apply to s3:// URLs, and {location} is a local path"
        );
        Ok(config)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.0.is_empty()
    }
}

impl FromArgMatches for SnapshotAccess {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Values::from_arg_matches(matches).map(|values| Self(values.filter(is_accepted)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|access| *self = access)
    }
}

impl Args for SnapshotAccess {
    fn augment_args(command: Command) -> Command {
        command.args(options::all().filter(|option| is_accepted(option.name())).map(|option| &option.argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn is_accepted(name: &str) -> bool {
    name.starts_with(S3) || name == PASSPHRASE
}
