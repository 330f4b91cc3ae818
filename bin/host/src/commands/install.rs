//! `corten install`.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use corten_admin_api::config::Scope;
use corten_cli::control;
use corten_cli::status::node_problems;
use corten_config::options::file;
use corten_config::{Values, files};

use crate::layers::Layers;
use crate::listeners::Listeners;
use crate::systemd::{self, PACKAGED_EXECUTABLE, SERVICE};
use crate::{checks, instance, preflight, report};

/// Where the executable is copied, unless it came from the package.
pub(super) const LOCAL_EXECUTABLE: &str = "/usr/local/bin/corten";
const HEADER: &str = "# Options of `corten up`, without the dashes. Apply changes with `systemctl restart corten`.\n";

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Enable the service for the next boot without starting it
    #[arg(long)]
    no_start: bool,
    #[command(flatten)]
    flags: Values,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    preflight::check_privileges()?;
    ensure!(
        arguments.no_start || systemd::is_running(),
        "systemd is not running here: use `corten up`, or add --no-start when preparing a machine image"
    );
    if let Some(name) = arguments.flags.select(|policy| policy.scope == Scope::Invocation).0.keys().next() {
        bail!("--{name} applies to `corten up` only");
    }
    systemd::check_ownership()?;
    // The service takes over a cluster that was started by hand with all of its flags.
    let flags = arguments.flags.over(&Layers::load(&arguments.flags)?.dropped.filter(|name| name != "node-ip"));
    let layers = Layers::load(&flags)?;
    if let Some(other) = layers.options.config.as_ref().filter(|path| *path != Path::new(file::DEFAULT)) {
        bail!(
            "the service reads {0}: move {1} there, and run `corten up --config {0}` once if the cluster exists",
            file::DEFAULT,
            other.display()
        );
    }
    let config = layers.resolve()?;
    let settings = &config.settings;
    layers.check_worker_options()?;
    preflight::check(&config)?;
    layers.check_node_name(settings)?;
    let running = instance::find(&settings.paths.run_dir)?;
    if !arguments.no_start && !layers.options.ignore_preflight_errors {
        checks::require(settings)?;
    }
    if !arguments.no_start && running.is_none() {
        Listeners::bind(&config)?;
    }

    write_layers(&flags.filter(|name| name != "config"))?;
    systemd::write_units(install_executable()?)?;
    systemd::systemctl(&["enable", SERVICE])?;
    say!("Installed {SERVICE}. Its options are in {}.", file::DEFAULT);
    if ["HTTPS_PROXY", "https_proxy"].iter().any(|name| std::env::var_os(name).is_some()) {
        eprintln!("note: the service does not inherit this shell's proxy variables; it reads /etc/default/corten");
    }
    if arguments.no_start {
        return Ok(());
    }
    if let Some(running) = running {
        running.stop()?;
    }
    systemd::restart()?;
    say!("{}", report::summary(settings, &control::query(&settings.paths.run_dir, node_problems)?));
    Ok(())
}

fn write_layers(flags: &Values) -> anyhow::Result<()> {
    let path = fs::canonicalize(file::DEFAULT).unwrap_or(file::DEFAULT.into());
    let before = path.exists().then(|| fs::read_to_string(&path)).transpose()?;
    let after = add_options(before.as_deref().unwrap_or(HEADER), flags)
        .with_context(|| format!("cannot add the options to {}", file::DEFAULT))?;
    let has_credentials = !file::parse(&after, Path::new("/"))?.select(|policy| policy.is_secret).0.is_empty();
    let mode = if has_credentials { 0o600 } else { 0o644 };
    if before.as_ref() == Some(&after) { Ok(()) } else { files::replace(&path, after.as_bytes(), mode) }
}

/// Appends the flags to the file's text. Existing lines and comments are never changed.
fn add_options(text: &str, flags: &Values) -> anyhow::Result<String> {
    let parse = |text: &str| file::parse(text, Path::new(file::DEFAULT).parent().unwrap_or(Path::new("/")));
    let present = parse(text)?;
    for (name, value) in &flags.0 {
        if let Some(other) = present.0.get(name).filter(|other| *other != value) {
            let [other, value] = [other, value].map(|items| corten_config::options::shown(name, &items.join(",")));
            bail!("it sets {name} to {other:?}, not {value:?}: edit the file");
        }
    }
    let lines = file::render(&flags.filter(|name| !present.0.contains_key(name)));
    let separator = if text.ends_with('\n') || lines.is_empty() { "" } else { "\n" };
    let text = format!("{text}{separator}{lines}");
    parse(&text).context("appending would make it invalid: edit the file")?;
    Ok(text)
}

/// Returns the path that the units run. A build or download directory may not exist at the next boot.
fn install_executable() -> anyhow::Result<&'static str> {
    let current = corten_upgrade::Installation::current().installed();
    if let Some(path) = [PACKAGED_EXECUTABLE, LOCAL_EXECUTABLE].into_iter().find(|path| current == Path::new(path)) {
        return Ok(path);
    }
    let program = fs::File::open(corten_base::THIS_BINARY).context("cannot read this program")?;
    files::replace(Path::new(LOCAL_EXECUTABLE), program, 0o755)?;
    say!("Copied this program to {LOCAL_EXECUTABLE}.");
    Ok(LOCAL_EXECUTABLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_appended_without_changing_existing_lines() {
        let flags = file::parse("{api-port: 7443, tls-san: a.test}", Path::new("/")).unwrap();
        assert_eq!(
            add_options("api-port: 7443 # why", &flags).unwrap(),
            "api-port: 7443 # why\ntls-san: [\"a.test\"]\n"
        );
        let conflict = add_options("api-port: 1\n", &flags).unwrap_err().to_string();
        assert_eq!(conflict, "it sets api-port to \"1\", not \"7443\": edit the file");
        assert!(add_options("{log: debug}\n", &flags).is_err());
    }
}
