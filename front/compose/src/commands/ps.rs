//! `ps`. The JSON fields have the names that `docker compose ps` uses.

use clap::{Args, ValueEnum};
use corten_api::api::core::v1::{ContainerPort, Probe};
use corten_base::Timestamp;
use serde::Serialize;
use serde_json::json;

use crate::cluster::Cluster;
use crate::names;
use crate::object::{Kind, Object, count, pods, text};

#[derive(Args)]
pub(super) struct Arguments {
    /// Also show one-off containers, and those that have exited or are stopping
    #[arg(short, long)]
    all: bool,
    /// Output format; json prints one object per line
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
    /// Print only the names of the pods
    #[arg(short, long)]
    quiet: bool,
    /// Print only the names of the services
    #[arg(long = "services", conflicts_with = "quiet")]
    only_services: bool,
    /// Services to show [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Table,
    Json,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    project: &'a str,
    service: &'a str,
    image: &'a str,
    node: &'a str,
    created_at: Option<Timestamp>,
    state: &'a str,
    status: String,
    health: &'a str,
    exit_code: u64,
    ports: String,
    publishers: Vec<Publisher>,
}

/// A published port.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Publisher {
    #[serde(rename = "URL")]
    pub(super) url: String,
    pub(super) target_port: i32,
    pub(super) published_port: i32,
    pub(super) protocol: String,
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<()> {
    super::require_services(cluster, &arguments.services).await?;
    let (pods, services) = (cluster.list(&[Kind::Pod]).await?, cluster.list(&[Kind::Service]).await?);
    let is_shown = |pod: &&Object| {
        pods::is_selected(pod, &arguments.services) || (arguments.all && pods::is_one_off(pod, &arguments.services))
    };
    let mut rows: Vec<Row<'_>> = pods.iter().filter(is_shown).map(|pod| row(pod, &services)).collect();
    let workloads = if arguments.all && !arguments.quiet { cluster.list(&Kind::WORKLOADS).await? } else { Vec::new() };
    // A stopped service has no pod.
    let stopped = workloads.iter().filter(|workload| {
        workload.is_stopped()
            && pods::is_selected(workload, &arguments.services)
            && !pods.iter().any(|pod| pods::belongs_to(pod, workload.name()))
    });
    rows.extend(stopped.map(|workload| Row { state: "exited", status: "Stopped".to_owned(), ..row(workload, &[]) }));
    rows.retain(|row| arguments.all || !matches!(row.state, "exited" | "removing"));
    if arguments.quiet || arguments.only_services {
        let names = std::collections::BTreeSet::from_iter(
            rows.iter().map(|row| if arguments.quiet { row.name } else { row.service }),
        );
        names.iter().for_each(|name| say!("{name}"));
    } else if arguments.format == Format::Json {
        rows.iter().for_each(|row| say!("{}", json!(row)));
    } else {
        let cells =
            |row: &Row<'_>| [row.name, row.image, row.service, row.node, &row.status, &row.ports].map(str::to_owned);
        print_table(["NAME", "IMAGE", "SERVICE", "NODE", "STATUS", "PORTS"], rows.iter().map(cells).collect());
    }
    Ok(())
}

pub(super) fn print_table<const N: usize>(header: [&str; N], rows: Vec<[String; N]>) {
    say!("{}", corten_cli::table(header, rows, 3));
}

fn row<'a>(pod: &'a Object, services: &[Object]) -> Row<'a> {
    let exit_code = pods::termination(pod).map(|state| count(Some(state.exit_code)));
    let health = match pod.container().readiness_probe.as_ref().zip(pods::status(pod)).filter(|_| pods::is_running(pod))
    {
        None => "",
        Some((_, status)) if status.ready => "healthy",
        Some((probe, status)) if status.started == Some(true) && has_had_all_checks(pod, probe) => "unhealthy",
        Some(_) => "starting",
    };
    let has_ended = pods::has_ended(pod);
    let (state, status) = match exit_code {
        _ if pod.is_terminating() => ("removing", "Stopping".to_owned()),
        Some(code) if has_ended => ("exited", format!("Exited ({code})")),
        Some(code) => ("restarting", format!("Restarting ({code})")),
        None if has_ended => ("exited", format!("Failed ({})", pods::end_reason(pod))),
        None if !pods::is_running(pod) => ("created", pods::waiting_reason(pod).unwrap_or("Pending").to_owned()),
        None if health.is_empty() => ("running", "Up".to_owned()),
        None => ("running", format!("Up ({health})")),
    };
    let publishers = publishers(pod, services);
    let describe =
        |port: &Publisher| format!("{}:{}->{}/{}", port.url, port.published_port, port.target_port, port.protocol);
    Row {
        id: pod.uid(),
        name: pod.name(),
        project: pod.pod_label(names::PROJECT),
        service: pods::service(pod),
        image: Some(pod.pod_annotation(names::IMAGE)).filter(|image| !image.is_empty()).unwrap_or(pods::image(pod)),
        node: text(&pod.pod_spec().node_name),
        created_at: pod.created().ok(),
        state,
        status,
        health,
        exit_code: exit_code.unwrap_or(0),
        ports: publishers.iter().map(describe).collect::<Vec<_>>().join(", "),
        publishers,
    }
}

/// Returns whether a container has run long enough to use up the retries of its health check.
fn has_had_all_checks(pod: &Object, probe: &Probe) -> bool {
    let [period, failures] =
        [probe.period_seconds, probe.failure_threshold].map(|it| count(it).try_into().unwrap_or(0));
    let limit = corten_api::compose::unhealthy_after(period, failures);
    let started = pods::state(pod).and_then(|state| state.running.as_ref()?.started_at.as_ref());
    started.is_some_and(|started| corten_base::Clock::system().since(started.0) >= limit)
}

/// Returns the published ports of a pod: those of its Services, and the host ports of a one-off container.
pub(super) fn publishers(pod: &Object, services: &[Object]) -> Vec<Publisher> {
    let publisher = |address: Option<&str>, port: Option<i32>, target: &ContainerPort| Publisher {
        url: address.unwrap_or("0.0.0.0").to_owned(),
        target_port: target.container_port,
        published_port: port.unwrap_or(0),
        protocol: text(&target.protocol).to_ascii_lowercase(),
    };
    let mut found = Vec::from_iter(pods::host_ports(pod).map(|it| publisher(it.host_ip.as_deref(), it.host_port, it)));
    let is_own =
        |service: &&Object| pods::is_selected(pod, &[]) && pods::belongs_to(pod, service.label(names::SERVICE));
    for service in services.iter().filter(is_own) {
        for port in service.service_ports() {
            let number =
                if text(&service.service_spec().type_) == "NodePort" { port.node_port } else { Some(port.port) };
            found.extend(pods::target(pod, port).map(|target| publisher(service.published_address(), number, target)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::translate::tests::convert;

    #[test]
    fn a_pod_has_the_state_and_health_of_a_container() {
        let running = |started: &str| json!({"started": true, "state": {"running": {"startedAt": started}}});
        let exited = json!({"state": {"terminated": {"exitCode": 3}}});
        let probe = json!({"periodSeconds": 30, "failureThreshold": 3});
        let cases = [
            ("Pending", json!(null), &json!(null), "created: Pending"),
            ("Pending", json!({"state": {"waiting": {"reason": "ErrImagePull"}}}), &probe, "created: ErrImagePull"),
            ("Running", running("2020-01-01T00:00:00Z"), &json!(null), "running: Up"),
            ("Running", json!({"ready": true, "state": {"running": {}}}), &probe, "running: Up (healthy)"),
            ("Running", running("2999-01-01T00:00:00Z"), &probe, "running: Up (starting)"),
            ("Running", running("2020-01-01T00:00:00Z"), &probe, "running: Up (unhealthy)"),
            ("Running", exited.clone(), &probe, "restarting: Restarting (3)"),
            ("Failed", exited, &probe, "exited: Exited (3)"),
        ];
        for (phase, status, probe, expected) in cases {
            let spec = json!({"containers": [{"readinessProbe": probe}]});
            let status = json!({"phase": phase, "containerStatuses": (!status.is_null()).then_some([status])});
            let pod = Object::new(json!({"kind": "Pod", "spec": spec, "status": status})).unwrap();
            let row = row(&pod, &[]);
            assert_eq!(format!("{}: {}", row.state, row.status), expected);
        }
    }

    #[test]
    fn the_json_has_the_fields_of_docker_compose() {
        let metadata = json!({"name": "a-1", "uid": "u", "creationTimestamp": "2020-01-01T00:00:00Z", "labels": {names::ONE_OFF: "a"}});
        let container = json!({"image": "i", "ports": [{"containerPort": 80, "hostPort": 81, "protocol": "TCP"}]});
        let pod =
            Object::new(json!({"kind": "Pod", "metadata": metadata, "spec": {"containers": [container]}})).unwrap();
        expect_test::expect![[r#"{"ID":"u","Name":"a-1","Project":"","Service":"","Image":"i","Node":"","CreatedAt":"2020-01-01T00:00:00Z","State":"created","Status":"Pending","Health":"","ExitCode":0,"Ports":"0.0.0.0:81->80/tcp","Publishers":[{"URL":"0.0.0.0","TargetPort":80,"PublishedPort":81,"Protocol":"tcp"}]}"#]]
            .assert_eq(&json!(row(&pod, &[])).to_string());
    }

    #[test]
    fn a_pod_shows_only_the_published_ports_of_its_service() {
        let file = "services:
              a: {image: i, ports: ['8080:80', '127.0.0.1:5353:53/udp'], expose: [81]}
              b: {image: i, ports: ['9090:80']}";
        let manifests = convert(file).unwrap();
        let services = Vec::from_iter(manifests.objects().filter(|it| it.kind() == Kind::Service).cloned());
        let row = row(&manifests.workloads[0].object, &services);
        let ports = std::collections::BTreeSet::from_iter(row.ports.split(", "));
        assert_eq!(ports, ["0.0.0.0:8080->80/tcp", "127.0.0.1:5353->53/udp"].into());
    }
}
