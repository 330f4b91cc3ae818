//! The command line of `corten build`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};

use super::{Dockerfile, Options, Progress, build, read, read_file, remote};
use crate::connection::{Remote, has_default_kubeconfig, parse_namespace};
use crate::{Client, ClusterDirs, Machine};

/// The shell's exit code for a command that SIGINT ended.
const INTERRUPTED: u8 = 130;

type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// Options of `corten build`.
#[derive(clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// Directory of the build context
    #[arg(value_name = "DIR")]
    context: PathBuf,
    /// Name for the image, such as app:1; can be repeated
    #[arg(short, long, value_name = "IMAGE")]
    tag: Vec<String>,
    /// The Dockerfile, or - for standard input [default: DIR/Dockerfile]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Stage to build [default: the last one]
    #[arg(long, value_name = "STAGE")]
    target: Option<String>,
    /// Value of an ARG; without =VALUE it is taken from the environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// Label to add to the image
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Run all steps, even those whose result is cached
    #[arg(long)]
    no_cache: bool,
    /// Image whose layers to reuse, built with --build-arg BUILDKIT_INLINE_CACHE=1
    #[arg(long, value_name = "IMAGE")]
    cache_from: Vec<String>,
    /// Pull base images even if they are present
    #[arg(long)]
    pull: bool,
    /// Secret for RUN --mount=type=secret: id=ID,src=FILE or id=ID,env=VARIABLE
    #[arg(long, value_name = "SECRET")]
    secret: Vec<String>,
    /// Named context: a directory or docker-image://IMAGE
    #[arg(long, value_name = "NAME=SOURCE")]
    build_context: Vec<String>,
    /// Network of RUN steps
    #[arg(long, value_name = "MODE", value_parser = ["default", "host", "none"])]
    network: Option<String>,
    /// Entry for /etc/hosts in RUN steps
    #[arg(long, value_name = "HOST=ADDRESS")]
    add_host: Vec<String>,
    /// Target platform; stages with RUN steps must be for the builder's
    #[arg(long, value_name = "OS/ARCH")]
    platform: Option<String>,
    /// Progress format
    #[arg(long, value_enum, default_value_t)]
    progress: Progress,
    /// Print only the image ID
    #[arg(short, long, conflicts_with = "progress")]
    quiet: bool,
    /// Write the image ID to a file
    #[arg(long, value_name = "FILE")]
    iidfile: Option<PathBuf>,
    /// Build remotely in this namespace, and push to its registry [default for a remote build: the context's]
    #[arg(short, long, value_name = "NAME", value_parser = parse_namespace, conflicts_with_all = ["data_dir", "run_dir", "config"])]
    namespace: Option<String>,
    #[command(flatten)]
    remote: Remote,
    #[command(flatten)]
    dirs: ClusterDirs,
}

impl Arguments {
    /// Runs the build until it ends or the user presses Ctrl-C.
    pub async fn run(&self, machine: &dyn Machine) -> Result<ExitCode> {
        let options = self.options(&|name| std::env::var_os(name))?;
        // A failed build must not leave the ID of an earlier one.
        if let Some(path) = &self.iidfile
            && path.symlink_metadata().is_ok_and(|metadata| metadata.is_file())
            && let Err(error) = std::fs::remove_file(path)
            && error.kind() != ErrorKind::NotFound
        {
            bail!("cannot remove {}: {error}", path.display());
        }
        let id = tokio::select! {
            id = Box::pin(self.build(machine, &options)) => id?,
            Ok(()) = tokio::signal::ctrl_c() => {
                eprintln!("\nerror: the build was cancelled");
                return Ok(ExitCode::from(INTERRUPTED));
            }
        };
        if let Some(path) = &self.iidfile {
            std::fs::write(path, &id).with_context(|| format!("cannot write {}", path.display()))?;
        }
        if options.progress == Progress::Quiet {
            say!("{id}");
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the image ID. A cluster on this machine takes precedence over KUBECONFIG, which scripts on servers set.
    async fn build(&self, machine: &dyn Machine, options: &Options) -> Result<String> {
        let is_named = self.remote.is_given() || self.namespace.is_some();
        if !is_named && (machine.has_cluster(&self.dirs) || !has_default_kubeconfig()) {
            return build(&Client::new(machine.docker_socket(&self.dirs)?), options).await;
        }
        let connection = self.remote.connect().await?;
        let namespace = self.namespace.as_deref().unwrap_or(connection.client.default_namespace());
        Ok(remote::build(&connection, namespace, options).await?.id)
    }

    fn options(&self, environment: Environment<'_>) -> Result<Options> {
        let dockerfile = match &self.file {
            None => Dockerfile::Default,
            Some(path) if path == Path::new("-") => {
                Dockerfile::Inline(read(std::io::stdin()).context("cannot read the Dockerfile from standard input")?)
            }
            Some(path) => Dockerfile::Path(path.clone()),
        };
        let label = |text: &String| pair(text).unwrap_or_else(|| (text.clone(), String::new()));
        let context = |text: &String| {
            let named = pair(text).filter(|(name, source)| !name.is_empty() && !source.is_empty());
            named.with_context(|| format!("invalid --build-context {text:?}: use NAME=SOURCE"))
        };
        let secret = |text: &String| secret(text, environment).with_context(|| format!("invalid --secret {text:?}"));
        Ok(Options {
            context: self.context.clone(),
            dockerfile,
            tags: self.tag.clone(),
            target: self.target.clone(),
            build_args: build_args(&self.build_arg, environment)?,
            labels: self.label.iter().map(label).collect(),
            secrets: self.secret.iter().map(secret).collect::<Result<_>>()?,
            contexts: self.build_context.iter().map(context).collect::<Result<_>>()?,
            extra_hosts: self.add_host.clone(),
            network: self.network.clone(),
            platform: self.platform.clone(),
            cache_from: self.cache_from.clone(),
            no_cache: self.no_cache,
            pull: self.pull,
            progress: if self.quiet { Progress::Quiet } else { self.progress },
        })
    }
}

fn pair(text: &str) -> Option<(String, String)> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// A name without a value takes it from the environment, if it is set there. So does `SOURCE_DATE_EPOCH`.
fn build_args(list: &[String], environment: Environment<'_>) -> Result<BTreeMap<String, String>> {
    let epoch = Some("SOURCE_DATE_EPOCH").filter(|name| environment(name).is_some_and(|value| !value.is_empty()));
    let mut values = BTreeMap::new();
    for text in epoch.into_iter().chain(list.iter().map(String::as_str)) {
        ensure!(!text.is_empty() && !text.starts_with('='), "invalid --build-arg {text:?}: use NAME=VALUE or NAME");
        let inherited = || Some((text.to_owned(), environment(text)?.to_string_lossy().into_owned()));
        values.extend(pair(text).or_else(inherited));
    }
    Ok(values)
}

/// Reads a secret. Without a source, its ID names a variable or else a file.
fn secret(text: &str, environment: Environment<'_>) -> Result<(String, Vec<u8>)> {
    let (mut id, mut kind, mut source, mut variable) = (None, None, None, None);
    for field in text.split(',') {
        match field.split_once('=') {
            Some(("id", value)) => id = Some(value),
            Some(("type", value @ ("file" | "env"))) => kind = Some(value),
            Some(("src" | "source", value)) => source = Some(value),
            Some(("env", value)) => variable = Some(value),
            _ => bail!("unknown field {field:?}: use id=ID,src=FILE or id=ID,env=VARIABLE"),
        }
    }
    let id = id.filter(|id| !id.is_empty()).context("it has no id")?;
    let name = variable.or(source).unwrap_or(id);
    let is_variable =
        variable.is_some() || kind == Some("env") || (kind.is_none() && source.is_none() && environment(id).is_some());
    let content = if is_variable {
        environment(name).with_context(|| format!("the environment variable {name} is not set"))?.into_encoded_bytes()
    } else {
        read_file(Path::new(name))?
    };
    Ok((id.to_owned(), content))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(name: &str) -> Option<OsString> {
        ["TOKEN", "SOURCE_DATE_EPOCH"].contains(&name).then(|| "7".into())
    }

    #[test]
    fn build_arguments_come_from_the_command_line_then_the_environment() {
        let parse = |list: &[&str]| {
            let list: Vec<String> = list.iter().map(|text| (*text).to_owned()).collect();
            build_args(&list, &environment).map(|values| format!("{values:?}")).map_err(|error| error.to_string())
        };
        assert_eq!(
            parse(&["A=b=c", "TOKEN", "UNSET"]).unwrap(),
            r#"{"A": "b=c", "SOURCE_DATE_EPOCH": "7", "TOKEN": "7"}"#
        );
        assert_eq!(parse(&["SOURCE_DATE_EPOCH=1"]).unwrap(), r#"{"SOURCE_DATE_EPOCH": "1"}"#);
        assert!(parse(&["=1"]).unwrap_err().starts_with("invalid --build-arg"));
    }

    #[test]
    fn secrets_come_from_files_and_variables() {
        for (text, expected) in [
            ("id=TOKEN", "7"),
            ("id=a,env=TOKEN", "7"),
            ("type=env,id=a,src=TOKEN", "7"),
            ("id=TOKEN,src=/dev/null", ""),
            ("id=a,env=UNSET", "the environment variable UNSET is not set"),
            ("type=file,id=TOKEN", "cannot read TOKEN"),
            ("src=/dev/null", "it has no id"),
            ("id=a,mode=1", "unknown field \"mode=1\": use id=ID,src=FILE or id=ID,env=VARIABLE"),
        ] {
            let result = secret(text, &environment).map(|(_, content)| String::from_utf8(content).unwrap());
            assert_eq!(result.unwrap_or_else(|error| error.to_string()), expected, "{text}");
        }
    }
}
