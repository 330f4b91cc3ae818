//! `corten config`.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_admin_api::config::{Change, Changes, OptionValue, Report, ServerProgress, ServerState, Value};
use corten_admin_api::files;
use corten_admin_api::routes::CONFIG;
use corten_client::{Connection, Wait};

use crate::connection::ClusterOptions;
use crate::{Machine, Output, printable};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A server may restart during a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait ends when no server has made progress for this long. One that does not return blocks the next for a minute.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// During an election, a server can look unreachable for a moment.
const UNREACHABLE_TIME: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show the options with their values, scopes and sources; node options are those of the node that responds
    Get {
        /// The name of a flag of `corten up`, without the dashes [default: all]
        key: Option<String>,
    },
    /// Change cluster options, and wait until the servers run with them; all of them change, or none
    Set {
        /// Pairs of a key and a value; the file of an option is read here and stored in a Secret
        #[arg(required = true, num_args = 2.., value_names = ["KEY", "VALUE"])]
        pairs: Vec<String>,
        /// Return once the change is stored
        #[arg(long)]
        no_wait: bool,
    },
    /// Return cluster options to their defaults, and wait until the servers run with them
    Unset {
        /// Names of flags of `corten up`, without the dashes
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        /// Return once the change is stored
        #[arg(long)]
        no_wait: bool,
    },
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let Arguments { command, output, cluster } = arguments;
    cluster.run(machine, async |connection| {
        let before: Report = connection.get(CONFIG.path()).await?;
        let (changes, no_wait) = match command {
            Command::Get { key } => return get(&before, key.as_deref(), *output).map(|()| ExitCode::SUCCESS),
            _ if before.cluster_version.is_none() => {
                bail!("this machine is a worker: run this command on a server, or use --kubeconfig")
            }
            Command::Set { pairs, no_wait } => (assignments(&before, pairs)?, no_wait),
            Command::Unset { keys, no_wait } => {
                let unset = |key: &String| anyhow::Ok((find(&before, key)?.key.clone(), None));
                (keys.iter().map(unset).collect::<Result<_, _>>()?, no_wait)
            }
        };
        let stored: Report = connection.post(CONFIG.path(), &changes).await?;
        let changed = || stored.options.iter().filter(|option| changes.contains_key(&option.key));
        if *output == Output::Text {
            print_table(changed());
        }
        if stored.revision != before.revision && changed().any(|option| option.change != Change::Live) {
            eprintln!("The servers restart one at a time. Containers keep running.");
        }
        let report = if *no_wait { stored } else { wait(&connection, stored).await? };
        if *output == Output::Json {
            say!("{}", serde_json::to_string_pretty(&report)?);
        }
        if *no_wait {
            return Ok(ExitCode::SUCCESS);
        }
        print_servers(&report.servers);
        let has_failed = report.servers.iter().any(|server| server.state == ServerState::Failed);
        ensure!(!has_failed, "the change is stored, but not in effect everywhere: correct it, or revert it");
        Ok(ExitCode::SUCCESS)
    })
}

fn get(report: &Report, key: Option<&str>, output: Output) -> anyhow::Result<()> {
    match key {
        Some(key) => output.print(find(report, key)?, |option| print_table([option].into_iter()))?,
        None => output.print(report, |report| print_table(report.options.iter()))?,
    }
    print_servers(&report.servers);
    Ok(())
}

fn find<'a>(report: &'a Report, key: &str) -> anyhow::Result<&'a OptionValue> {
    report.options.iter().find(|option| option.key == key).with_context(|| {
        let scored = report.options.iter().map(|option| (strsim::jaro(&key.to_lowercase(), &option.key), &option.key));
        match scored.filter(|(score, _)| *score > 0.8).max_by(|a, b| a.0.total_cmp(&b.0)) {
            _ if key.contains("://") => "a URL is in the place of a key: write KEY VALUE as two arguments".to_owned(),
            _ if key.contains('=') => format!("unknown key {key:?}: write the key and the value as two arguments"),
            Some((_, name)) => format!("unknown key {key:?}: did you mean {name:?}?"),
            None => format!("unknown key {key:?}: `corten config get` lists the keys"),
        }
    })
}

/// A list can be given in several pairs. Further URLs need no key.
fn assignments(report: &Report, words: &[String]) -> anyhow::Result<Changes> {
    let mut changes = Changes::new();
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        let option = find(report, word)?;
        let key = &option.key;
        let mut text = words.next().with_context(|| format!("{key} has no value: write KEY VALUE"))?.clone();
        while let Some(url) = words.next_if(|word| option.is_list && word.contains("://")) {
            text += &format!("\n{url}");
        }
        let value = match changes.remove(key).flatten() {
            Some(Value::Text(earlier)) if option.is_list => Value::Text(format!("{earlier}\n{text}")),
            Some(_) => bail!("{key} is given twice"),
            None if option.takes_file => Value::File(files::read(key, Path::new(&text))?),
            None => Value::Text(text),
        };
        changes.insert(key.clone(), Some(value));
    }
    Ok(changes)
}

/// Waits until no server is updating.
async fn wait(connection: &Connection, mut report: Report) -> anyhow::Result<Report> {
    let (revision, mut failure) = (report.revision, None);
    let mut wait = Wait::new(STALL_TIMEOUT, POLL_INTERVAL);
    loop {
        let has = |state| report.servers.iter().any(|server| server.state == state);
        if !has(ServerState::Updating) && (!has(ServerState::Unreachable) || wait.elapsed() > UNREACHABLE_TIME) {
            return Ok(report);
        }
        if !wait.pause().await {
            print_servers(&report.servers);
            let error = failure.unwrap_or_else(|| anyhow::anyhow!("see `corten status`"));
            return Err(error.context("the change is stored, but the servers have not confirmed it"));
        }
        let response = tokio::time::timeout(REQUEST_TIMEOUT, connection.get::<Report>(CONFIG.path())).await;
        match response.context("the server did not respond").and_then(|response| Ok(response?)) {
            Ok(next) if next.revision >= revision => {
                if next.servers != report.servers {
                    wait.restart();
                }
                (report, failure) = (next, None);
            }
            other => failure = other.err(),
        }
    }
}

fn print_table<'a>(options: impl Iterator<Item = &'a OptionValue>) {
    let row = |option: &OptionValue| {
        let value = option.value.as_deref().unwrap_or_default();
        let rule = option.default_rule.as_ref().map(|rule| format!(": {rule}")).unwrap_or_default();
        let source = &format!("{}{rule}", option.source);
        [&option.key, value, option.scope.name(), option.change.name(), source].map(|cell| printable(cell).into_owned())
    };
    let header = ["KEY", "VALUE", "SCOPE", "CHANGE", "SOURCE"].map(str::to_owned);
    let rows: Vec<[String; 5]> = [header].into_iter().chain(options.map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default() + 2;
    let (key_width, value_width) = (width(0), width(1));
    for [key, value, scope, change, source] in &rows {
        say!("{key:key_width$}{value:value_width$}{scope:9}{change:9}{source}");
    }
}

fn print_servers(servers: &[ServerProgress]) {
    for ServerProgress { name, state, error } in servers {
        let state = match state {
            ServerState::Current => continue,
            ServerState::Updating => "has yet to apply the last change",
            ServerState::Failed => "keeps its previous options",
            ServerState::Unreachable => "is unreachable, and applies the last change when it returns",
            ServerState::NotUpgraded => {
                "runs an earlier release; until it is upgraded, each server uses its own options"
            }
        };
        let cause = error.as_ref().map(|error| format!(": {}", printable(error))).unwrap_or_default();
        eprintln!("warning: {} {state}{cause}", printable(name));
    }
}
