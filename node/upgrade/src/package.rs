//! The package manager that owns the installed binary.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_release::PackageFormat;
use tokio::process::Command;

const NAME: &str = "corten";
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the format of the package that contains `program`, if one does. Fails if a release may not replace it.
pub(crate) async fn owner(program: &Path) -> anyhow::Result<Option<PackageFormat>> {
    let listed = query(Command::new("dpkg-query").arg("--search").arg(program)).await?;
    let (format, name) = match listed.as_deref().and_then(|line| line.split_once(':')) {
        Some((name, _)) => (PackageFormat::Deb, name.to_owned()),
        None => match query(Command::new("rpm").args(["--query", "--qf", "%{NAME}", "--file"]).arg(program)).await? {
            Some(name) => (PackageFormat::Rpm, name),
            None => return Ok(None),
        },
    };
    ensure!(name == NAME, "{} belongs to the package {name:?}; upgrade that instead", program.display());
    if format == PackageFormat::Deb {
        let wanted = query(Command::new("dpkg-query").args(["--show", "-f", "${db:Status-Want}", NAME])).await?;
        ensure!(wanted.as_deref() != Some("hold"), "the package {NAME} is on hold; run `apt-mark unhold {NAME}`");
    }
    Ok(Some(format))
}

/// Installs a package without restarting the service, which runs its binary already.
pub(crate) async fn install(format: PackageFormat, file: &Path) -> anyhow::Result<()> {
    let (program, options): (&str, &[&str]) = match format {
        PackageFormat::Deb => ("dpkg", &["--install"]),
        // Two builds of one version have the same package version.
        PackageFormat::Rpm => ("rpm", &["--upgrade", "--replacepkgs", "--replacefiles"]),
    };
    let mut command = Command::new(program);
    command.args(options).arg(file).env("CORTEN_NO_RESTART", "1").stdin(Stdio::null());
    // A signal to the cluster's process group must not interrupt it.
    let output = command.process_group(0).output().await.with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} {}", describe_failure(&output));
    Ok(())
}

/// Returns the output of a command, or `None` if it is not installed or finds nothing.
async fn query(command: &mut Command) -> anyhow::Result<Option<String>> {
    let program = command.as_std().get_program().display().to_string();
    let output = command.env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(QUERY_TIMEOUT, output).await.with_context(|| format!("{program} did not respond"))? {
        Ok(output) if output.status.success() => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        Ok(output) if output.status.code() == Some(1) => Ok(None),
        Ok(output) => bail!("{program} {}", describe_failure(&output)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot run {program}")),
    }
}

/// Returns the exit status and the error output on one line.
pub(crate) fn describe_failure(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    format!("failed ({}): {}", output.status, Vec::from_iter(text.split_whitespace()).join(" "))
}
