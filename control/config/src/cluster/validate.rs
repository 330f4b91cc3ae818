//! Checks a new state of the cluster options before it is stored.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use corten_admin_api::config::{Change, Value};
use corten_admin_api::files::MAIN;

use super::{Document, Effective, Entry};
use crate::network::Ranges;
use crate::options::{self, Options, Values};

/// Fails if the components cannot run with these options. The second argument tells whether an option has changed.
pub type CheckChange = fn(&Options, &dyn Fn(&str) -> bool) -> anyhow::Result<()>;

/// Fails if no server could run with `new`. `nodes` are the nodes' addresses, and `scratch` is a private directory.
pub fn validate(
    old: &Document,
    new: &Document,
    ranges: Ranges,
    nodes: &[IpAddr],
    scratch: &Path,
    check_components: CheckChange,
) -> anyhow::Result<()> {
    let is_changed = |name: &str| old.value(name) != new.value(name);
    for (name, entry) in new.entries.iter().filter(|(name, _)| is_changed(name)) {
        check_entry(name, entry)?;
    }
    for option in options::all().filter(|option| option.policy.change == Change::Fixed) {
        let name = option.name();
        let Some(before) = old.text(name).filter(|_| is_changed(name)) else { continue };
        let is_kept = |after| option.split(before) == option.split(after) || option.is_extended(before, after);
        ensure!(
            new.text(name).is_some_and(is_kept),
            "{name} is fixed at {before}: the only possible change is to add an IPv6 range after the IPv4 one"
        );
    }

    // The components that read a file at each use have their own parsers, which take a path. A changed option may
    // need the file of an unchanged one.
    let mut effective = Effective::of(new, Path::new(""));
    let mut copies = Vec::new();
    for (name, resolved) in effective.0.iter_mut().filter(|(_, it)| matches!(it.value, Ok(Value::File(_)))) {
        let directory =
            tempfile::tempdir_in(scratch).with_context(|| format!("cannot write to {}", scratch.display()))?;
        let path = directory.path().join(MAIN);
        new.entries[name].write_files(&path)?;
        resolved.text = path.display().to_string();
        copies.push((format!("{}/", directory.path().display()), directory));
    }
    let check = || {
        let options = effective.parse(&effective.over(&Values::default()))?;
        check_components(&options, &is_changed)?;
        let before = old.complete(ranges);
        let ranges = Ranges::choose(&options.cluster_cidr, &options.service_cidr, Some(before))?;
        ranges.check_mask_sizes(options.node_cidr_mask_sizes())?;
        if ranges != before {
            ranges.check(nodes, options.node_cidr_mask_sizes())?;
        }
        if is_changed("node-cidr-mask-size-ipv6") && new.value("node-cidr-mask-size-ipv6").is_some() {
            ranges.require_ipv6("node-cidr-mask-size-ipv6")?;
        }
        if is_changed("load-balancer-pool") {
            ranges.check_pool(&options.load_balancer_pool, nodes)?;
        }
        let backup = options.backup();
        if is_changed("snapshot-passphrase-file") {
            backup.passphrase()?;
        }
        if is_changed("snapshot-s3-credentials-file") && backup.schedule.s3.credentials_file.is_some() {
            backup.schedule.s3.check()?;
        }
        if is_changed("snapshot-dir") || is_changed("snapshot-s3-credentials-file") {
            backup.check_environment()?;
        }
        if is_changed("backup-password-file") {
            options.backup_password()?;
        }
        if let Some(repository) = options.backup_repository.as_ref()
            && (is_changed("backup-repository") || is_changed("backup-password-file"))
        {
            anyhow::ensure!(
                options.backup_password_file.is_some(),
                "backup-repository needs backup-password-file: set both"
            );
            if matches!(repository, corten_backup::Location::S3 { .. }) {
                options.s3().check()?;
            }
        }
        anyhow::Ok(())
    };
    check().map_err(|error| anyhow!(copies.iter().fold(format!("{error:#}"), |text, (path, _)| text.replace(path, ""))))
}

fn check_entry(name: &str, entry: &Entry) -> anyhow::Result<()> {
    let option = options::cluster_option(name)?;
    match &entry.value {
        Some(Value::Text(_)) if option.is_cluster_file() => bail!("{name} takes the content of a file"),
        Some(Value::File(_)) if !option.is_cluster_file() => bail!("{name} does not take a file"),
        Some(Value::Text(text)) if option.policy.is_secret && text.trim().is_empty() => {
            bail!(
                "{name} is empty or names no immutable Secret: use `corten config set {name} URL` or `corten config unset {name}`"
            )
        }
        Some(Value::Text(text)) if option.is_path(text) && !text.starts_with('/') => {
            bail!("{name} is a path on each server, so it must be absolute, unlike {text:?}")
        }
        Some(Value::File(content)) if !content.contains_key(MAIN) => bail!(
            "{name} must name an immutable Secret in kube-system with the key {MAIN:?}, unlike {:?}: `corten config set \
             {name} FILE` creates one",
            entry.secret.as_deref().unwrap_or_default()
        ),
        Some(Value::File(content)) if content.keys().any(|key| key.contains('/') || key.starts_with('.')) => {
            bail!("{name} has a file with an invalid name")
        }
        _ => Ok(()),
    }
}
