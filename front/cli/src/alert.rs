//! `corten alert`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{bail, ensure};
use corten_admin_api::alerts::{self, Alert, Matcher, Overview, SilenceRequest, State, TargetStatus};
use corten_admin_api::routes::ALERTS;
use corten_client::Connection;

use crate::connection::{ClusterOptions, resolve};
use crate::{Machine, Output, printable};

const NO_TARGET: &str = "alerts are off: set a target with `corten config set alert-url URL`";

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
    /// Send a test message to every target; fails if one does not accept it
    Test,
    /// Show the alerts, the silences and the state of the targets
    #[command(alias = "ls")]
    List,
    /// Hold alerts back for some time; those that outlast it are then sent
    Silence(Silence),
}

#[derive(clap::Args)]
struct Silence {
    /// The ID of an alert, a cause such as CrashLoop, or an object such as node/a
    #[arg(value_name = "ID|CAUSE|KIND/NAME", required_unless_present_any = ["all", "namespace"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Only the alerts of this namespace [default: all namespaces]
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    namespace: Option<String>,
    /// All alerts
    #[arg(long, conflicts_with = "subject")]
    all: bool,
    /// How long, such as 30m or 7d
    #[arg(long = "for", value_name = "DURATION", default_value = "2h", value_parser = duration)]
    duration: Duration,
    /// End the silence that was created with the same arguments
    #[arg(long, conflicts_with = "duration")]
    end: bool,
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let duration = corten_base::duration::parse_with_days(text).filter(|duration| duration.as_secs() > 0);
    duration.ok_or("write a duration such as 30m, 2h or 7d")
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let Arguments { command, output, cluster } = arguments;
    cluster.run(machine, async |connection| {
        let overview: Overview = match command {
            Command::Test => return test(&connection, *output).await,
            Command::List => connection.get(ALERTS.path()).await?,
            Command::Silence(silence) => {
                let request = silence.request(&connection).await?;
                connection.post(&format!("{ALERTS}/{}", alerts::SILENCES), &request).await?
            }
        };
        output.print(&overview, print)?;
        if overview.targets.is_empty() {
            eprintln!("warning: {NO_TARGET}");
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn test(connection: &Connection, output: Output) -> anyhow::Result<ExitCode> {
    let targets: Vec<TargetStatus> = connection.post(&format!("{ALERTS}/{}", alerts::TEST), &()).await?;
    ensure!(!targets.is_empty(), NO_TARGET);
    output.print(&targets, |targets| print_targets(targets, "sent"))?;
    Ok(if targets.iter().any(|target| target.error.is_some()) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

impl Silence {
    async fn request(&self, connection: &Connection) -> anyhow::Result<SilenceRequest> {
        let mut subject = self.subject.clone().unwrap_or_default();
        if subject.contains('/') && subject != corten_why::Ref::cluster().to_string() {
            let (resource, Some(name)) = resolve(connection, &subject).await? else { bail!("{subject:?} has no name") };
            ensure!(resource.namespaced || self.namespace.is_none(), "{subject} has no namespace: omit -n");
            subject = format!("{}/{name}", resource.kind.to_lowercase());
        }
        let matcher = Matcher { subject, namespace: self.namespace.clone().unwrap_or_default() };
        Ok(SilenceRequest { matcher, seconds: if self.end { 0 } else { self.duration.as_secs() } })
    }
}

fn print(Overview { alerts, omitted, silences, targets }: &Overview) {
    for alert in alerts {
        let Alert { id, cause, object, namespace, since, summary, .. } = alert;
        let state = match alert.state {
            State::Firing if silences.iter().any(|silence| silence.matcher.matches(alert)) => "silenced".to_owned(),
            state => format!("{state:?}").to_lowercase(),
        };
        say!("{}", printable(&format!("{id}  {state:10}{cause}: {object}{}, since {since:.0}", place(namespace))));
        say!("{:22}{}", "", printable(summary));
    }
    match omitted {
        0 if alerts.is_empty() && !targets.is_empty() => say!("No alerts."),
        0 => {}
        _ => say!("{omitted} more findings wait for room. `corten why` lists them."),
    }
    for alerts::Silence { matcher, until, user } in silences {
        let subject = if matcher.subject.is_empty() { "everything" } else { &matcher.subject };
        say!(
            "Silence     {}",
            printable(&format!("{subject}{}, until {until:.0}, by {user}", place(&matcher.namespace)))
        );
    }
    print_targets(targets, "no failed delivery");
}

fn place(namespace: &str) -> String {
    if namespace.is_empty() { String::new() } else { format!(" in {namespace}") }
}

fn print_targets(targets: &[TargetStatus], success: &str) {
    for TargetStatus { name, error } in targets {
        let result = error.as_ref().map_or_else(|| success.to_owned(), |error| format!("failed: {error}"));
        say!("Target      {}: {}", printable(name), printable(&result));
    }
}
