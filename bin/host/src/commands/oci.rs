//! `corten oci`: a runc-compatible command line. It is the whole program when invoked as `corten-runc`.
//!
//! Options, output and exit codes match runc's, because callers depend on them. The implementation is in
//! `corten_runtime::oci`.

mod foreground;
mod log;
mod show;

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use corten_base::Program;
use corten_runtime::oci::{Bundles, ExecRequest, ProcessOptions, features, signal};

/// The program that runs this command directly.
pub(crate) const PROGRAM: Program = Program::attached("corten-runc");
/// Version output in runc's three-line format, which some callers parse.
const VERSION: &str = concat!("version ", env!("CARGO_PKG_VERSION"), "\ncommit: unknown\nspec: 1.2.1");
/// Exit code of `exec` if the command could not be started. Other codes may come from the command itself.
const EXEC_FAILED: u8 = 255;

/// A runc-compatible OCI container runtime.
#[derive(clap::Parser)]
#[command(name = PROGRAM.name, version = VERSION, max_term_width = 100)]
pub(crate) struct Arguments {
    /// Directory for container state
    #[arg(long, value_name = "DIR", default_value = "/run/corten-runc")]
    root: PathBuf,
    /// Log file; errors are also written to standard error
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Log format
    #[arg(long, value_enum, default_value_t)]
    log_format: log::Format,
    /// Use the systemd cgroup driver; linux.cgroupsPath must be slice:prefix:name
    #[arg(long)]
    systemd_cgroup: bool,
    /// Enable debug logging
    #[arg(long)]
    debug: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create a container without starting it
    Create(Create),
    /// Start a created container
    Start {
        /// Container ID
        id: String,
    },
    /// Create and start a container, and wait for it to exit
    Run {
        #[command(flatten)]
        create: Create,
        /// Detach from the container's process
        #[arg(short, long)]
        detach: bool,
    },
    /// Show the state of a container
    State {
        /// Container ID
        id: String,
    },
    /// Send a signal to a container
    Kill {
        /// Send the signal to all processes in the container
        #[arg(short, long)]
        all: bool,
        /// Container ID
        id: String,
        /// Signal name or number
        #[arg(default_value = "SIGTERM")]
        signal: String,
    },
    /// Delete a stopped container
    Delete {
        /// Kill the container first if it is running
        #[arg(short, long)]
        force: bool,
        /// Container ID
        id: String,
    },
    /// Run a command in a container
    Exec(Box<Exec>),
    /// List the processes of a container
    Ps {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        format: show::Format,
        /// Container ID
        id: String,
        /// Options to pass to ps
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// List containers
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        format: show::Format,
        /// Show only container IDs
        #[arg(short, long)]
        quiet: bool,
    },
    /// Suspend all processes in a container
    Pause {
        /// Container ID
        id: String,
    },
    /// Resume a paused container
    Resume {
        /// Container ID
        id: String,
    },
    /// Update the resource limits of a container
    Update {
        /// `linux.resources` as JSON; `-` for standard input
        #[arg(short, long, value_name = "FILE")]
        resources: PathBuf,
        /// Container ID
        id: String,
    },
    /// Show the features that this runtime supports
    Features,
    /// Show the resource usage of a container
    Events {
        /// Print the statistics once and exit (required: streaming is not supported)
        #[arg(long)]
        stats: bool,
        /// Container ID
        id: String,
    },
}

#[derive(clap::Args)]
struct Create {
    /// Path to the bundle directory, which contains config.json
    #[arg(short, long, value_name = "DIR", default_value = ".")]
    bundle: PathBuf,
    #[command(flatten)]
    caller: ProcessArguments,
    /// Do not use pivot_root; needed when the host's root file system is a ramdisk
    #[arg(long)]
    no_pivot: bool,
    /// Container ID
    id: String,
}

/// Options that connect a container process to its caller.
#[derive(clap::Args)]
struct ProcessArguments {
    /// File to write the process ID to
    #[arg(long, value_name = "FILE")]
    pid_file: Option<PathBuf>,
    /// Unix socket that receives the master end of the process's pseudoterminal
    #[arg(long, value_name = "PATH")]
    console_socket: Option<PathBuf>,
    /// Number of additional file descriptors to pass to the process, after stdio
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..1024))]
    preserve_fds: u32,
    /// Inherit the caller's session keyring instead of creating a new one
    #[arg(long)]
    no_new_keyring: bool,
}

#[derive(clap::Args)]
struct Exec {
    /// File with the process specification, in the format of `process` in config.json
    #[arg(short, long, value_name = "FILE")]
    process: Option<PathBuf>,
    #[command(flatten)]
    caller: ProcessArguments,
    /// Detach from the process
    #[arg(short, long)]
    detach: bool,
    /// Allocate a pseudoterminal
    #[arg(short, long)]
    tty: bool,
    /// Working directory
    #[arg(long, value_name = "DIR")]
    cwd: Option<PathBuf>,
    /// Set an environment variable
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// User and group to run as
    #[arg(short, long, value_name = "UID[:GID]")]
    user: Option<String>,
    /// Container ID
    id: String,
    /// Program and arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

pub(crate) fn run(arguments: Arguments) -> anyhow::Result<ExitCode> {
    let Arguments { root, log, log_format, systemd_cgroup, debug, command } = arguments;
    log::start(log.as_deref(), log_format, debug)?;
    let is_exec = matches!(command, Command::Exec(_));
    dispatch(&Bundles::new(&root, systemd_cgroup), command).or_else(|error| {
        if log.is_some() {
            tracing::error!("{error:#}");
        }
        if !is_exec {
            return Err(error);
        }
        eprintln!("error: {error:#}");
        Ok(ExitCode::from(EXEC_FAILED))
    })
}

fn dispatch(bundles: &Bundles, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(arguments) => {
            create(bundles, arguments)?;
        }
        Command::Start { id } => bundles.start(&id).map_err(anyhow::Error::msg)?,
        Command::Run { create, detach } => return create_and_start(bundles, create, detach),
        Command::State { id } => {
            let state = bundles.state(&id).map_err(anyhow::Error::msg)?;
            say!("{}", serde_json::to_string_pretty(&state)?);
        }
        Command::Kill { all, id, signal: name } => {
            let number = signal(&name).with_context(|| format!("unknown signal {name:?}"))?;
            bundles.kill(&id, number, all).map_err(anyhow::Error::msg)?;
        }
        Command::Delete { force, id } => bundles.delete(&id, force).map_err(anyhow::Error::msg)?,
        Command::Exec(arguments) => return exec(bundles, *arguments),
        Command::Ps { format, id, options } => {
            let processes = bundles.processes(&id).map_err(anyhow::Error::msg)?;
            show::processes(&processes, format, &options)?;
        }
        Command::List { format, quiet } => show::containers(&bundles.list(), format, quiet)?,
        Command::Pause { id } => bundles.pause(&id, true).map_err(anyhow::Error::msg)?,
        Command::Resume { id } => bundles.pause(&id, false).map_err(anyhow::Error::msg)?,
        Command::Update { resources, id } => {
            let text = read(&resources)?;
            bundles.update(&id, &text).map_err(anyhow::Error::msg)?;
        }
        Command::Features => say!("{}", serde_json::to_string_pretty(&features())?),
        Command::Events { stats, id } => {
            ensure!(stats, "streaming events is not supported: use --stats");
            let usage = bundles.usage(&id).map_err(anyhow::Error::msg)?;
            say!("{}", show::usage(&id, &usage));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates a container and returns the PID of its init process.
fn create(bundles: &Bundles, arguments: Create) -> anyhow::Result<i32> {
    let Create { bundle, caller, no_pivot, id } = arguments;
    let pid_file = caller.pid_file.clone();
    let ties = ProcessOptions { no_pivot, ..caller.into_options() };
    let pid = bundles.create(&id, &bundle, ties).map_err(anyhow::Error::msg)?;
    let written = write_pid(pid_file.as_deref(), pid);
    if written.is_err() {
        let _ = bundles.delete(&id, true);
    }
    written.map(|()| pid)
}

impl ProcessArguments {
    fn into_options(self) -> ProcessOptions {
        let Self { pid_file: _, console_socket: console, preserve_fds: descriptors, no_new_keyring } = self;
        ProcessOptions { console, descriptors, no_new_keyring, no_pivot: false }
    }
}

/// Writes the pid file atomically, since the caller may be polling for it.
fn write_pid(file: Option<&Path>, pid: i32) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    corten_base::replace_via(&file.with_added_extension("tmp"), file, |temporary| fs::write(temporary, pid.to_string()))
        .with_context(|| format!("cannot write {}", file.display()))
}

fn create_and_start(bundles: &Bundles, arguments: Create, detach: bool) -> anyhow::Result<ExitCode> {
    let id = arguments.id.clone();
    let launch = || {
        let pid = create(bundles, arguments)?;
        let started = bundles.start(&id).map_err(anyhow::Error::msg);
        if started.is_err() {
            let _ = bundles.delete(&id, true);
        }
        started.map(|()| pid)
    };
    if detach {
        return launch().map(|_| ExitCode::SUCCESS);
    }
    let code = foreground::run(launch)?;
    bundles.delete(&id, true).map_err(anyhow::Error::msg)?;
    Ok(code)
}

fn exec(bundles: &Bundles, arguments: Exec) -> anyhow::Result<ExitCode> {
    let Exec { process, caller, detach, tty, cwd, env, user, id, command: args } = arguments;
    let order = match process {
        Some(file) => ExecRequest::Spec(read(&file)?),
        None => {
            ensure!(!args.is_empty(), "either a command or --process is required");
            ExecRequest::Overrides { args, env, cwd, user: user.as_deref().map(parse_user).transpose()?, tty }
        }
    };
    let launch = || {
        let pid_file = caller.pid_file.clone();
        let pid = bundles.exec(&id, order, caller.into_options()).map_err(anyhow::Error::msg)?;
        write_pid(pid_file.as_deref(), pid).map(|()| pid)
    };
    if detach { launch().map(|_| ExitCode::SUCCESS) } else { foreground::run(launch) }
}

/// Parses `UID` or `UID:GID`.
fn parse_user(user: &str) -> anyhow::Result<(u32, Option<u32>)> {
    let (uid, gid) = user.split_once(':').map_or((user, None), |(uid, gid)| (uid, Some(gid)));
    let number = |text: &str| text.parse().with_context(|| format!("--user {user:?} is not of the form UID[:GID]"));
    Ok((number(uid)?, gid.map(number).transpose()?))
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    if file == Path::new("-") {
        let mut text = Vec::new();
        std::io::stdin().read_to_end(&mut text).context("cannot read standard input")?;
        return Ok(text);
    }
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn the_version_names_the_specification() {
        assert!(VERSION.ends_with(corten_runtime::oci::SPEC_VERSION));
    }

    #[test]
    fn accepts_runc_command_lines() {
        let ctr = "--root /r --log /l/log.json --log-format json";
        for line in [
            "create --bundle /b --pid-file /b/init.pid --console-socket /c --no-pivot --no-new-keyring --preserve-fds 2 id",
            "create --bundle /b id",
            "start id",
            "state id",
            "kill --all id 9",
            "kill id",
            "delete --force id",
            "exec --process /tmp/p --console-socket /c --detach --pid-file /b/1.pid id",
            "exec -t -e A=b --user 1:2 id sh -c true",
            "ps --format json id",
            "ps id -ef",
            "update --resources - id",
            "events --stats id",
            "run -d --bundle /b id",
            "features",
            "list --format json",
        ] {
            let words = [PROGRAM.name].into_iter().chain(ctr.split(' ')).chain(line.split(' '));
            let parsed = Arguments::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
            assert!(parsed.log_format == log::Format::Json && parsed.root == Path::new("/r"));
        }
    }
}
