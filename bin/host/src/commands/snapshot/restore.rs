//! `corten snapshot restore`.

use anyhow::Context;
use corten_backup::Destination;
use corten_config::options::BackupConfig;
use corten_store::Backup;

use super::replacement::{Intent, Replacement};
use super::server_dir::ServerDir;

/// `has_key_option` is whether the user passed `--encryption-key-file`.
pub(super) fn run(
    server: &ServerDir,
    config: &BackupConfig,
    has_key_option: bool,
    intent: &Intent,
) -> anyhow::Result<()> {
    let file = &config.schedule.location;
    let (directory, name) = file.split()?;
    let source = Destination::open(&directory, &config.schedule.s3)?;
    let refused = || format!("cannot restore {file}");
    let mut backup = Backup::read(&mut source.read(&name)?, config.passphrase()?.as_deref()).with_context(refused)?;
    let replacement = Replacement::prepare(server, &backup, intent).with_context(refused)?;
    replacement.install(&mut backup, Vec::new()).with_context(refused)?;
    if config.passphrase_file.is_some() && !backup.has_passphrase {
        say!("The passphrase was not used: this snapshot has none, so anyone with access could read or change it.");
    }
    say!("A snapshot has no volume data, images or registry content. Those on this machine are unchanged.");
    replacement.print_next_steps(has_key_option);
    Ok(())
}
