//! `ps`. The JSON fields have the names that `docker compose ps` uses.

use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::live;
use crate::cluster::{Cluster, Kind, pods};
use crate::json::{annotation, is_terminating, items, label, name, number, text};
use crate::translate::{names, published_address};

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

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<()> {
    super::require_services(cluster, &arguments.services).await?;
    let (pods, services) = (cluster.list(&[Kind::Pod]).await?, cluster.list(&[Kind::Service]).await?);
    let is_shown = |pod: &&Value| {
        pods::is_selected(pod, &arguments.services) || (arguments.all && pods::is_one_off(pod, &arguments.services))
    };
    let mut rows: Vec<Value> = pods.iter().filter(is_shown).map(|pod| row(pod, &services)).collect();
    if arguments.all && !arguments.quiet {
        let workloads = cluster.list(&[Kind::Deployment, Kind::Job]).await?;
        let stopped = workloads.iter().filter(|workload| {
            live::is_stopped(workload)
                && pods::is_selected(&workload["spec"]["template"], &arguments.services)
                && !pods.iter().any(|pod| pods::belongs_to(pod, name(workload)))
        });
        rows.extend(stopped.map(stopped_row));
    }
    rows.retain(|row| arguments.all || !matches!(text(&row["State"]), "exited" | "removing"));
    if arguments.quiet || arguments.only_services {
        let field = if arguments.quiet { "Name" } else { "Service" };
        let names: std::collections::BTreeSet<&str> = rows.iter().map(|row| text(&row[field])).collect();
        names.iter().for_each(|name| say!("{name}"));
    } else if arguments.format == Format::Json {
        rows.iter().for_each(|row| say!("{row}"));
    } else {
        print_table(&["Name", "Image", "Service", "Node", "Status", "Ports"], &rows);
    }
    Ok(())
}

pub(super) fn print_table(fields: &[&str], rows: &[Value]) {
    let cells = rows.iter().map(|row| fields.iter().map(|field| text(&row[field]).to_owned()).collect());
    let header = fields.iter().map(|field| field.to_uppercase()).collect();
    let lines: Vec<Vec<String>> = [header].into_iter().chain(cells).collect();
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..fields.len()).map(width).collect();
    for line in &lines {
        let padded: Vec<String> = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        say!("{}", padded.join("   ").trim_end());
    }
}

/// Returns the row of a stopped service, which has no pod.
fn stopped_row(workload: &Value) -> Value {
    let mut row = row(&workload["spec"]["template"], &[]);
    for (field, value) in [("Name", name(workload)), ("State", "exited"), ("Status", "Stopped")] {
        row[field] = json!(value);
    }
    row["ID"] = workload["metadata"]["uid"].clone();
    row["CreatedAt"] = workload["metadata"]["creationTimestamp"].clone();
    row
}

fn row(pod: &Value, services: &[Value]) -> Value {
    let (container, status) = (&pod["spec"]["containers"][0], pods::status(pod));
    let exit_code = pods::termination(pod).map(|state| number(&state["exitCode"]));
    let health = match () {
        () if container["readinessProbe"].is_null() || !pods::is_running(pod) => "",
        () if status["ready"] == true => "healthy",
        () if status["started"] == true && has_had_all_checks(container, status) => "unhealthy",
        () => "starting",
    };
    let has_ended = pods::has_ended(pod);
    let (state, summary) = match exit_code {
        _ if is_terminating(pod) => ("removing", "Stopping".to_owned()),
        Some(code) if has_ended => ("exited", format!("Exited ({code})")),
        Some(code) => ("restarting", format!("Restarting ({code})")),
        None if has_ended => ("exited", format!("Failed ({})", text(&pod["status"]["reason"]))),
        None if !pods::is_running(pod) => {
            ("created", status["state"]["waiting"]["reason"].as_str().unwrap_or("Pending").to_owned())
        }
        None if health.is_empty() => ("running", "Up".to_owned()),
        None => ("running", format!("Up ({health})")),
    };
    let publishers = publishers(pod, services);
    let describe = |port: &Value| {
        format!("{}:{}->{}/{}", text(&port["URL"]), port["PublishedPort"], port["TargetPort"], text(&port["Protocol"]))
    };
    json!({
        "ID": pod["metadata"]["uid"],
        "Name": name(pod),
        "Project": label(pod, names::PROJECT),
        "Service": pods::service(pod),
        "Image": Some(annotation(pod, names::IMAGE)).filter(|image| !image.is_empty()).unwrap_or(text(&container["image"])),
        "Node": text(&pod["spec"]["nodeName"]),
        "CreatedAt": pod["metadata"]["creationTimestamp"],
        "State": state,
        "Status": summary,
        "Health": health,
        "ExitCode": exit_code.unwrap_or(0),
        "Ports": publishers.iter().map(describe).collect::<Vec<_>>().join(", "),
        "Publishers": publishers,
    })
}

/// Returns whether a container has run long enough to use up the retries of its health check.
fn has_had_all_checks(container: &Value, status: &Value) -> bool {
    let field = |name: &str| number(&container["readinessProbe"][name]).try_into().unwrap_or(0);
    let limit = corten_api::compose::unhealthy_after(field("periodSeconds"), field("failureThreshold"));
    let started = text(&status["state"]["running"]["startedAt"]).parse();
    started.is_ok_and(|started| corten_base::Clock::system().since(started) >= limit)
}

/// Returns the published ports of a pod: those of its Services, and the host ports of a one-off container.
pub(super) fn publishers(pod: &Value, services: &[Value]) -> Vec<Value> {
    let targets = items(&pod["spec"]["containers"][0]["ports"]);
    let publisher = |address: Option<&str>, port: &Value, target: &Value| {
        json!({
            "URL": address.unwrap_or("0.0.0.0"),
            "TargetPort": target["containerPort"],
            "PublishedPort": port,
            "Protocol": text(&target["protocol"]).to_ascii_lowercase(),
        })
    };
    let on_host = pods::host_ports(pod);
    let mut found: Vec<Value> = on_host.map(|it| publisher(it["hostIP"].as_str(), &it["hostPort"], it)).collect();
    let is_own =
        |service: &&Value| pods::is_selected(pod, &[]) && pods::belongs_to(pod, label(service, names::SERVICE));
    for spec in services.iter().filter(is_own).map(|service| &service["spec"]) {
        for port in items(&spec["ports"]) {
            let number = &port[if spec["type"] == "NodePort" { "nodePort" } else { "port" }];
            let target = targets.iter().find(|target| target["name"] == port["targetPort"]);
            found.extend(target.map(|target| publisher(published_address(spec), number, target)));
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
            ("Pending", json!(null), &Value::Null, "created: Pending"),
            ("Pending", json!({"state": {"waiting": {"reason": "ErrImagePull"}}}), &probe, "created: ErrImagePull"),
            ("Running", running("2020-01-01T00:00:00Z"), &Value::Null, "running: Up"),
            ("Running", json!({"ready": true, "state": {"running": {}}}), &probe, "running: Up (healthy)"),
            ("Running", running("2999-01-01T00:00:00Z"), &probe, "running: Up (starting)"),
            ("Running", running("2020-01-01T00:00:00Z"), &probe, "running: Up (unhealthy)"),
            ("Running", exited.clone(), &probe, "restarting: Restarting (3)"),
            ("Failed", exited, &probe, "exited: Exited (3)"),
        ];
        for (phase, status, probe, expected) in cases {
            let spec = json!({"containers": [{"readinessProbe": probe}]});
            let row = row(&json!({"spec": spec, "status": {"phase": phase, "containerStatuses": [status]}}), &[]);
            assert_eq!(format!("{}: {}", text(&row["State"]), text(&row["Status"])), expected);
        }
    }

    #[test]
    fn a_pod_shows_only_the_published_ports_of_its_service() {
        let file = "services:
              a: {image: i, ports: ['8080:80', '127.0.0.1:5353:53/udp'], expose: [81]}
              b: {image: i, ports: ['9090:80']}";
        let manifests = convert(file).unwrap();
        let services = Vec::from_iter(manifests.objects().filter(|it| Kind::of(it) == Kind::Service).cloned());
        let row = row(&manifests.workloads[0].object["spec"]["template"], &services);
        let ports = std::collections::BTreeSet::from_iter(text(&row["Ports"]).split(", "));
        assert_eq!(ports, ["0.0.0.0:8080->80/tcp", "127.0.0.1:5353->53/udp"].into());
    }
}
