//! `corten why`.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use corten_admin_api::namespaces::OwnNamespaces;
use corten_admin_api::routes::{NAMESPACES, WHY};
use corten_client::Connection;
use corten_why::{Finding, Item, Ref, Report, Severity, State};
use http::Method;

use crate::connection::{ClusterOptions, NamespaceOptions, resolve};
use crate::{Machine, Output, printable};

const UNHEALTHY: u8 = 3;
const INCOMPLETE: u8 = 4;
const MAX_UNKNOWN: usize = 5;
/// The width of the labels at the left, and that of the text beside them.
const LABEL_WIDTH: usize = 13;
const TEXT_WIDTH: usize = 100;

#[derive(clap::Args)]
#[command(after_help = "Exit status: 0 if nothing is wrong, 3 if something is unhealthy, 4 if nothing was found but \
                        something could not be read, 1 if the command failed.")]
pub(crate) struct Arguments {
    /// Object to examine, such as deployment/web [default: everything in all namespaces; for a user who may not list
    /// all pods, in that of the kubeconfig]
    #[arg(value_name = "KIND/NAME")]
    object: Option<String>,
    /// The name, if it is written as KIND NAME
    #[arg(hide = true)]
    name: Option<String>,
    #[command(flatten)]
    namespaces: NamespaceOptions,
    /// Examine every object as if it were named: also the logs of ready pods, and settings that may be mistakes
    #[arg(long, conflicts_with = "object")]
    deep: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let mut namespace = None;
    let document: serde_json::Value = arguments.cluster.run(machine, async |connection| {
        let object = match (&arguments.object, &arguments.name) {
            (None, _) => {
                namespace = listed_namespace(&arguments.namespaces, &connection).await;
                let query = [("namespace", namespace.as_deref()), ("deep", arguments.deep.then_some("true"))];
                return Ok(connection.json(Method::GET, WHY.path(), &query).await?);
            }
            (Some(kind), Some(name)) => format!("{kind}/{name}"),
            (Some(object), None) => object.clone(),
        };
        let (resource, Some(name)) = resolve(&connection, &object).await? else {
            bail!("{object:?} has no name: write {object}/NAME, or omit it to examine everything");
        };
        let namespace = arguments.namespaces.selected(&connection).filter(|_| resource.namespaced);
        ensure!(
            namespace.is_some() || !resource.namespaced,
            "-A cannot be used with {object}: give its namespace with -n"
        );
        let (group, plural) = (Some(resource.group.as_str()), Some(resource.plural.as_str()));
        let query = [("group", group), ("resource", plural), ("namespace", namespace), ("name", Some(&name))];
        Ok(connection.json(Method::GET, WHY.path(), &query).await?)
    })?;
    let report: Report<String> = serde_json::from_value(document.clone()).context("cannot decode the response")?;
    match arguments.output {
        Output::Json => say!("{}", serde_json::to_string_pretty(&document)?),
        Output::Text => {
            let has_color = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
            let mut printer = Printer { has_color, lines: Vec::new() };
            printer.report(&report, arguments.object.is_none(), namespace.as_deref());
            say!("{}", printer.lines.join("\n").trim_end());
            if arguments.object.is_none() && !arguments.deep && (report.items.is_empty() || namespace.is_some()) {
                print_deep_summary(arguments, machine, namespace.as_deref(), &report);
            }
        }
    }
    Ok(match () {
        () if report.items.iter().any(|item| item.state == State::Unhealthy) => UNHEALTHY.into(),
        () if !report.incomplete.is_empty() || report.items.iter().any(|item| !item.healthy) => INCOMPLETE.into(),
        () => ExitCode::SUCCESS,
    })
}

/// Returns the namespace that a list covers, or `None` for the cluster. Without an option, the namespace of the
/// kubeconfig counts only for a user who cannot see the whole cluster.
async fn listed_namespace(options: &NamespaceOptions, connection: &Connection) -> Option<String> {
    if options.namespace.is_some() || options.all_namespaces {
        return options.namespace.clone();
    }
    // An earlier release lacks the route. The report on the cluster then says what it could not read.
    let own: OwnNamespaces = connection.get(NAMESPACES.path()).await.ok()?;
    own.items.into_iter().find(|name| name == connection.client.default_namespace())
}

/// Prints a line for each finding that only `--deep` would add to a list.
fn print_deep_summary(arguments: &Arguments, machine: &dyn Machine, namespace: Option<&str>, listed: &Report<String>) {
    let query = [("namespace", namespace), ("deep", Some("true"))];
    let fetch = async |connection: Connection| Ok(connection.json(Method::GET, WHY.path(), &query).await?);
    let Ok(deep): anyhow::Result<Report<String>> = arguments.cluster.run(machine, fetch) else {
        return say!("Logs and settings could not be checked; --deep shows why.");
    };
    let mut shown: Vec<&Ref> =
        listed.items.iter().flat_map(|item| &item.findings).map(|finding| &finding.object).collect();
    let mut lines = Vec::new();
    for item in &deep.items {
        let new = item.findings.iter().filter(|finding| !shown.contains(&&finding.object));
        lines.extend(new.map(|finding| format!("{}: {}", full_name(&item.object), finding.summary)));
        shown.extend(item.findings.iter().map(|finding| &finding.object));
    }
    if !lines.is_empty() {
        say!("\nLogs, requests and settings suggest problems; --deep shows the evidence and the next steps:");
        lines.iter().for_each(|line| say!("  {}", printable(line)));
    }
}

/// Names the first objects whose state is unknown, unless failed reads account for them.
pub(crate) fn unknown_objects(report: &Report<String>) -> Option<String> {
    let names = Vec::from_iter(report.unknown.iter().take(MAX_UNKNOWN).map(full_name)).join(", ");
    let more = if report.unknown.len() > MAX_UNKNOWN { " and more" } else { "" };
    (!names.is_empty() && report.incomplete.is_empty()).then(|| names + more)
}

fn full_name(object: &Ref) -> String {
    object.namespace.as_ref().map_or_else(|| object.to_string(), |namespace| format!("{object} in {namespace}"))
}

struct Printer {
    has_color: bool,
    lines: Vec<String>,
}

impl Printer {
    fn report(&mut self, report: &Report<String>, is_list: bool, namespace: Option<&str>) {
        let mut shown = Vec::new();
        for item in &report.items {
            self.item(item, &mut shown);
        }
        self.lines.extend(report.cluster.map(|redundancy| format!("Servers: {redundancy}.")));
        for risk in &report.risks {
            let subject =
                if is_list && risk.object.namespace.is_some() { full_name(&risk.object) + ": " } else { String::new() };
            self.field("Risk", "33", &format!("{subject}{} [{}]", risk.summary, risk.cause));
            self.details(risk);
        }
        self.lines.extend(report.cluster.map(|_| String::new()));
        if is_list {
            let scope = namespace.map_or_else(|| "the cluster".to_owned(), |name| format!("namespace {name}"));
            self.lines.push(match (report.items.len(), report.incomplete.is_empty()) {
                (0, true) => format!("Nothing is unhealthy in {scope}."),
                (0, false) => format!("Nothing unhealthy was found in what could be read of {scope}."),
                (1, _) => format!("1 object is unhealthy in {scope}."),
                (count, _) => format!("{count} objects are unhealthy in {scope}."),
            });
        }
        if let Some(objects) = unknown_objects(report) {
            self.lines.push(format!("{} {}", self.paint("33", "Unknown:"), printable(&objects)));
        }
        for line in &report.incomplete {
            self.lines.push(format!("{} {}", self.paint("33", "Incomplete:"), printable(line)));
        }
        let is_confined = |line: &String| line.contains(" pods, ") && line.ends_with("at the cluster scope: forbidden");
        if is_list && report.incomplete.iter().any(is_confined) {
            self.lines.push("hint: select a namespace that you may read with -n".to_owned());
        }
    }

    /// `shown` holds the findings that were printed in full, with their items.
    fn item<'a>(&mut self, item: &'a Item<String>, shown: &mut Vec<(&'a Finding<String>, &'a Ref)>) {
        let place = item.object.namespace.as_ref().map(|name| format!(" in namespace {name}")).unwrap_or_default();
        let state = match item.state {
            State::Healthy => "is healthy.",
            State::Progressing => "is starting, updating or terminating. Nothing has failed so far.",
            State::Unhealthy => "is unhealthy",
            State::Unknown => "could not be examined completely. Nothing is wrong in what could be read.",
        };
        self.lines.push(format!("{}{} {state}", self.paint("1", &item.object.to_string()), printable(&place)));
        for finding in &item.findings {
            let (label, color) = if finding.severity == Severity::Error { ("Cause", "31") } else { ("Warning", "33") };
            self.field(label, color, &format!("{} [{}]", finding.summary, finding.cause));
            let is_same = |(known, _): &&(&Finding<String>, _)| {
                known.object == finding.object && known.summary == finding.summary
            };
            match shown.iter().find(is_same) {
                Some((_, other)) => self.field("Details", "2", &format!("see {other} above")),
                None => {
                    self.details(finding);
                    shown.push((finding, &item.object));
                }
            }
            self.lines.push(String::new());
        }
    }

    fn details(&mut self, finding: &Finding<String>) {
        if finding.path.len() > 1 {
            let path = finding.path.iter().map(ToString::to_string).collect::<Vec<_>>().join(" → ");
            let others = if finding.count > 1 { format!(" (and {} more)", finding.count - 1) } else { String::new() };
            self.line("Path", "2", &(path + &others));
        }
        for (index, evidence) in finding.evidence.iter().enumerate() {
            let label = if index == 0 { "Evidence" } else { "" };
            let source = format!("{:?}", evidence.source).to_lowercase();
            if evidence.source == corten_why::Source::Log {
                self.line(label, "2", "log:");
                evidence.text.lines().for_each(|line| self.line("", "2", &format!("  | {line}")));
            } else {
                self.field(label, "2", &format!("{source}: {}", evidence.text.replace('\n', " ")));
            }
        }
        // Each command gets a line of its own, so that it can be copied.
        let mut label = "Next step";
        let mut sentence = String::new();
        for (index, part) in finding.next_step.split('`').enumerate() {
            if index % 2 == 0 {
                sentence += if sentence.is_empty() { part.trim_start_matches(['.', ' ']) } else { part };
            } else if sentence.ends_with(": ") {
                self.field(std::mem::take(&mut label), "32", std::mem::take(&mut sentence).trim_end());
                self.lines.push(format!("{:LABEL_WIDTH$}  {}", "", self.paint("36", part)));
            } else {
                sentence += &format!("`{part}`");
            }
        }
        if !sentence.is_empty() {
            self.field(label, "32", &sentence);
        }
    }

    /// Adds text, wrapped at spaces that are not within backticks.
    fn field(&mut self, mut label: &str, color: &str, text: &str) {
        let (mut line, mut is_quoted) = (String::new(), false);
        let words = text.split_inclusive(|c| {
            is_quoted ^= c == '`';
            c == ' ' && !is_quoted
        });
        for word in words {
            if !line.is_empty() && line.chars().count() + word.chars().count() > TEXT_WIDTH {
                self.line(std::mem::take(&mut label), color, line.trim_end());
                line = "  ".to_owned();
            }
            line += word;
        }
        self.line(label, color, &line);
    }

    fn line(&mut self, label: &str, color: &str, text: &str) {
        let label = self.paint(color, &format!("  {label:width$}", width = LABEL_WIDTH - 2));
        self.lines.push(format!("{label}{}", printable(text)));
    }

    fn paint(&self, color: &str, text: &str) -> String {
        if self.has_color { format!("\x1b[{color}m{}\x1b[0m", printable(text)) } else { printable(text).into_owned() }
    }
}
