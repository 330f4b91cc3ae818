//! `corten search-logs` and `corten tail`: the logs of many pods, from all nodes.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use corten_admin_api::routes::LOGS;
use corten_api::selector::Labels;
use corten_base::duration::{parse_lenient, parse_with_days};
use corten_base::{Clock, Timestamp};
use corten_client::Connection;
use corten_log_query::{Decoder, Line, MAX_CONTEXT, MAX_LIMIT, Record, strip_colors};
use http::Method;
use http_body_util::BodyExt;
use serde_json::Value;

use crate::connection::{ClusterOptions, NamespaceOptions, resolve};
use crate::output::printable_json;
use crate::{Machine, block_on, printable};

#[derive(Args)]
pub(crate) struct Arguments {
    /// Text that a line must contain [default: every line]
    text: Option<String>,
    #[command(flatten)]
    namespaces: NamespaceOptions,
    /// Only pods with these labels, such as app=web
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Only pods of this name
    #[arg(long, value_name = "NAME")]
    pod: Option<String>,
    /// Only lines up to this time: RFC 3339, or a duration ago such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "follow")]
    until: Option<Timestamp>,
    /// Show at most this many of the newest matches [default: 1000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=MAX_LIMIT as u64))]
    limit: Option<u64>,
    /// Continue with new lines, including those of later pods
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    common: CommonArguments,
}

#[derive(Args)]
pub(crate) struct TailArguments {
    /// A Deployment, StatefulSet, DaemonSet, ReplicaSet, Job, Service or pod, such as deployment/web
    #[arg(value_name = "KIND/NAME")]
    object: String,
    /// Text that a line must contain [default: every line]
    text: Option<String>,
    #[command(flatten)]
    namespaces: NamespaceOptions,
    /// Begin with at most this many of the newest lines [default: 10, or 1000 with --since]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=MAX_LIMIT as u64))]
    limit: Option<u64>,
    #[command(flatten)]
    common: CommonArguments,
}

#[derive(Args)]
struct CommonArguments {
    /// Only containers of this name
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// Only lines from this time on: RFC 3339, or a duration ago such as 1h30m or 2d
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Ignore case
    #[arg(short, long, requires = "text")]
    ignore_case: bool,
    /// Treat the text as a regular expression
    #[arg(short = 'E', long, requires = "text")]
    regex: bool,
    /// Also show this many lines before and after each match
    #[arg(short = 'C', long, value_name = "N", requires = "text", value_parser = parse_context)]
    context: Option<usize>,
    /// Also show this many lines before each match
    #[arg(short = 'B', long, value_name = "N", requires = "text", value_parser = parse_context)]
    before_context: Option<usize>,
    /// Also show this many lines after each match
    #[arg(long, value_name = "N", requires = "text", value_parser = parse_context)]
    after_context: Option<usize>,
    /// Output format; json prints one object per line
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
    output: Format,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    #[default]
    Text,
    Json,
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<()> {
    arguments.common.cluster.run(machine, async |connection| search(&connection, arguments, true).await)
}

pub(crate) fn tail(arguments: TailArguments, machine: &dyn Machine) -> anyhow::Result<()> {
    let TailArguments { object, text, namespaces, limit, common } = arguments;
    ensure!(!namespaces.all_namespaces, "an object is in one namespace\nhint: use -n, or `corten search-logs -A -f`");
    block_on(async {
        let connection = common.cluster.connect(machine).await?;
        let (resource, name) = resolve(&connection, &object).await?;
        let name = name.with_context(|| format!("{object:?} has no name: write KIND/NAME, such as deployment/web"))?;
        let encoded: String = url::form_urlencoded::byte_serialize(name.as_bytes()).collect();
        let path = format!("{}/{encoded}", resource.path(namespaces.selected(&connection)));
        let found = connection.get(&path).await?;
        let (pod, selector) = if resource.group.is_empty() && resource.kind == "Pod" {
            (Some(name), None)
        } else {
            let hint = "name a Deployment, StatefulSet, DaemonSet, ReplicaSet, Job, Service or pod";
            (None, Some(pod_selector(&found).with_context(|| format!("{object:?} selects no pods\nhint: {hint}"))?))
        };
        let reports_truncation = common.since.is_some();
        let limit = limit.or((!reports_truncation).then_some(10));
        let arguments = Arguments { text, namespaces, selector, pod, until: None, limit, follow: true, common };
        search(&connection, &arguments, reports_truncation).await
    })
}

/// Returns `spec.selector`, which is a map of labels in a Service and a label selector in a workload.
fn pod_selector(object: &Value) -> Option<String> {
    let selector = &object["spec"]["selector"];
    let labels = match serde_json::from_value(selector.clone()) {
        Ok(map) => Labels::from_map(&map),
        Err(_) => Labels::from_selector(&serde_json::from_value(selector.clone()).ok()?).ok()?,
    };
    Some(labels.to_string()).filter(|text| !text.is_empty())
}

async fn search(connection: &Connection, arguments: &Arguments, reports_truncation: bool) -> anyhow::Result<()> {
    let common = &arguments.common;
    let [since, until] = [common.since, arguments.until].map(|time| time.map(|time| time.to_string()));
    let limit = arguments.limit.map(|limit| limit.to_string());
    let context =
        |side: Option<usize>| side.or(common.context).filter(|lines| *lines > 0).map(|lines| lines.to_string());
    let before = context(common.before_context);
    let after = context(common.after_context);
    let query = [
        ("namespace", arguments.namespaces.selected(connection)),
        ("selector", arguments.selector.as_deref()),
        ("pod", arguments.pod.as_deref()),
        ("container", common.container.as_deref()),
        ("since", since.as_deref()),
        ("until", until.as_deref()),
        ("text", arguments.text.as_deref()),
        ("regex", common.regex.then_some("true")),
        ("ignoreCase", common.ignore_case.then_some("true")),
        ("beforeContext", before.as_deref()),
        ("afterContext", after.as_deref()),
        ("limit", limit.as_deref()),
        ("follow", arguments.follow.then_some("true")),
    ];
    let mut body = connection.stream(Method::GET, LOGS.path(), &query).await?.into_body();
    let (mut decoder, mut out) = (Decoder::default(), BufWriter::new(io::stdout()));
    let separator = (before.is_some() || after.is_some()).then(Separator::default);
    let mut printer = Printer { arguments, separator, reports_truncation, has_ended: false, has_failed: false };
    while let Some(frame) = body.frame().await {
        let Ok(chunk) = frame.context("the connection to the server was lost")?.into_data() else { continue };
        let records = decoder.push(&chunk).map_err(anyhow::Error::msg).context("cannot decode the response")?;
        match records.iter().try_for_each(|record| printer.print(record, &mut out)).and_then(|()| out.flush()) {
            // The reader, such as `head`, has enough.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            written => written.context("cannot write the output")?,
        }
    }
    if arguments.follow || !printer.has_ended {
        bail!("the server ended the stream");
    }
    ensure!(!printer.has_failed, "the result is incomplete");
    Ok(())
}

struct Printer<'a> {
    arguments: &'a Arguments,
    /// Present in a search with context.
    separator: Option<Separator>,
    reports_truncation: bool,
    has_ended: bool,
    has_failed: bool,
}

/// Divides lines that do not follow each other in one log.
#[derive(Default)]
struct Separator {
    last_source: Option<String>,
}

impl Separator {
    fn precedes(&mut self, source: &str, is_adjacent: bool) -> bool {
        self.last_source.replace(source.to_owned()).is_some_and(|last| last != source || !is_adjacent)
    }
}

impl Printer<'_> {
    fn print(&mut self, record: &Record, out: &mut impl Write) -> io::Result<()> {
        match record {
            Record::Line(line) if self.arguments.common.output == Format::Json => {
                writeln!(out, "{}", printable_json(&serde_json::to_string(line)?))?;
            }
            Record::Line(Line { time, namespace, pod, container, text, deleted, context, adjacent, .. }) => {
                let prefix =
                    if self.arguments.namespaces.all_namespaces { format!("{namespace}/") } else { String::new() };
                let source = format!("{prefix}{pod}/{container}{}", if *deleted { " (deleted)" } else { "" });
                if self.separator.as_mut().is_some_and(|separator| separator.precedes(&source, *adjacent)) {
                    writeln!(out, "--")?;
                }
                let mark = self.separator.as_ref().map_or("", |_| if context.is_some() { "- " } else { "> " });
                let text = strip_colors(text.as_bytes());
                writeln!(out, "{time:.3} {} {mark}{}", printable(&source), printable(&String::from_utf8_lossy(&text)))?;
            }
            Record::Error { error } => {
                self.has_failed = true;
                out.flush()?;
                let node = if error.node.is_empty() { String::new() } else { format!("node {}: ", error.node) };
                eprintln!("error: {}{}", printable(&node), printable(&error.message));
            }
            Record::End { end } => {
                self.has_ended = true;
                if end.truncated && self.reports_truncation {
                    out.flush()?;
                    eprintln!("note: older lines match too; raise --limit, or search up to an earlier time");
                }
            }
        }
        Ok(())
    }
}

fn parse_context(text: &str) -> Result<usize, String> {
    let lines = text.parse().ok().filter(|lines| *lines <= MAX_CONTEXT);
    lines.ok_or_else(|| format!("it must be a number from 0 to {MAX_CONTEXT}"))
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let ago = |duration: Duration| Clock::system().now().checked_sub(duration).ok();
    let duration = parse_with_days(text.trim()).or_else(|| parse_lenient(text.trim())?.try_into().ok());
    let time = text.parse().ok().or_else(|| ago(duration?));
    time.ok_or("it must be a duration such as 90s, 10m, 6h or 2d, or an RFC 3339 time such as 2026-01-31T08:00:00Z")
}
