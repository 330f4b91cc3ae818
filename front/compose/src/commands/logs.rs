//! `logs`.

use std::collections::BTreeMap;
use std::io::Write;

use clap::Args;
use corten_base::{Clock, Timestamp, duration};
use futures::stream::FuturesUnordered;
use futures::{AsyncBufReadExt, AsyncReadExt, StreamExt};
use kube::api::LogParams;

use crate::cluster::{Cluster, Watcher};
use crate::object::{Kind, Object, pods, text};

/// Longer lines are split.
const MAX_LINE_BYTES: u64 = 64 << 10;

#[derive(Args, Default)]
pub(super) struct Arguments {
    /// Keep printing, also from containers that start later
    #[arg(short, long)]
    pub(super) follow: bool,
    /// Number of lines from the end of each log, or all
    #[arg(short = 'n', long, value_name = "N", value_parser = parse_tail)]
    tail: Option<Tail>,
    /// Show only lines since a time: a duration such as 10m, RFC 3339, or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    since: Option<Timestamp>,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Do not prefix lines with the pod's name
    #[arg(long)]
    no_log_prefix: bool,
    /// Print no colours, which is the default
    #[arg(long)]
    no_color: bool,
    /// Services to show [default: all]
    #[arg(value_name = "SERVICE")]
    pub(super) services: Vec<String>,
}

#[derive(Clone, Copy)]
struct Tail(Option<i64>);

fn parse_tail(text: &str) -> Result<Tail, &'static str> {
    if text == "all" {
        return Ok(Tail(None));
    }
    text.parse::<u32>().map(|lines| Tail(Some(lines.into()))).map_err(|_| "expected a number or all")
}

/// Parses a time. One without an offset is local.
fn parse_since(text: &str) -> Result<Timestamp, &'static str> {
    let unix = || Timestamp::UNIX_EPOCH.checked_add(duration::parse(&format!("{text}s"))?).ok();
    let local =
        || Some(text.parse::<jiff::civil::DateTime>().ok()?.to_zoned(jiff::tz::TimeZone::system()).ok()?.timestamp());
    let ago = || Clock::system().now().checked_sub(duration::parse_with_days(text)?).ok();
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let time = if is_number { unix() } else { text.parse().ok().or_else(local).or_else(ago) };
    // The API takes whole seconds.
    let time = time.and_then(|time| Timestamp::from_second(time.as_second()).ok());
    time.ok_or("expected a duration such as 10m, an RFC 3339 time, or Unix seconds")
}

impl Arguments {
    pub(super) fn following(services: Vec<String>) -> Self {
        Self { follow: true, services, ..Self::default() }
    }
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<()> {
    super::require_services(cluster, &arguments.services).await?;
    print(arguments, cluster, std::future::pending()).await
}

/// Prints the logs. When following, it returns once `finished` has completed and all open logs have ended.
pub(super) async fn print(
    arguments: &Arguments,
    cluster: &Cluster,
    finished: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let mut watcher = Watcher::start(cluster, &[Kind::Pod]).await?;
    let (mut finished, mut is_open) = (std::pin::pin!(finished), arguments.follow);
    let mut streams = FuturesUnordered::new();
    // The last container of each pod whose log has been opened.
    let mut opened = BTreeMap::<String, String>::new();
    let mut tail = arguments.tail.and_then(|tail| tail.0);
    let mut last_list = None;
    loop {
        let pods: Vec<&Object> = last_list
            .as_ref()
            .map_or_else(|| watcher.objects(Kind::Pod).collect(), |list: &Vec<Object>| list.iter().collect());
        opened.retain(|pod, _| pods.iter().any(|other| other.name() == pod));
        for pod in pods.into_iter().filter(|pod| pods::is_selected(pod, &arguments.services)) {
            let container = pods::status(pod).map_or("", |status| text(&status.container_id));
            let has_log = pods::is_running(pod) || pods::termination(pod).is_some();
            if has_log && opened.insert(pod.name().to_owned(), container.to_owned()).as_deref() != Some(container) {
                let params = LogParams {
                    follow: arguments.follow,
                    tail_lines: tail,
                    since_time: arguments.since,
                    timestamps: arguments.timestamps,
                    ..LogParams::default()
                };
                streams.push(copy(cluster, pod.name().to_owned(), params, !arguments.no_log_prefix));
            }
        }
        tail = None;
        tokio::select! {
            changed = watcher.changed(), if is_open => changed?,
            () = &mut finished, if is_open => {
                is_open = false;
                last_list = Some(cluster.list(&[Kind::Pod]).await?);
            }
            Some(result) = streams.next() => match result {
                Ok(Output::Closed) => return Ok(()),
                Ok(Output::Open) => {}
                Err(error) if arguments.follow => eprintln!("warning: {error:#}"),
                Err(error) => return Err(error),
            },
            else => return Ok(()),
        }
    }
}

/// Prints what one pod has logged so far.
pub(super) async fn print_so_far(cluster: &Cluster, pod: &str) -> anyhow::Result<()> {
    copy(cluster, pod.to_owned(), LogParams::default(), false).await.map(drop)
}

/// The state of standard output.
enum Output {
    Open,
    Closed,
}

#[expect(clippy::disallowed_methods, reason = "a log is not a feed")]
async fn copy(cluster: &Cluster, pod: String, params: LogParams, has_prefix: bool) -> anyhow::Result<Output> {
    let failed = |error: anyhow::Error| error.context(format!("cannot read the log of {pod}"));
    let stream = cluster.api.client.request_stream(cluster.request(Kind::Pod).logs(&pod, &params)?).await;
    let mut reader = Box::pin(stream.map_err(|error| failed(cluster.api.explain(error).into()))?);
    let prefix = if has_prefix { format!("{pod}  | ") } else { String::new() };
    loop {
        let mut line = prefix.clone().into_bytes();
        let length = (&mut reader)
            .take(MAX_LINE_BYTES)
            .read_until(b'\n', &mut line)
            .await
            .map_err(|error| failed(error.into()))?;
        if length == 0 {
            return Ok(Output::Open);
        }
        if has_prefix && !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        if std::io::stdout().write_all(&line).is_err() {
            return Ok(Output::Closed);
        }
    }
}
