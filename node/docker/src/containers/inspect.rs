//! Describes and lists containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_base::{Timestamp, blocking};
use corten_image::ImageDetails;
use serde_json::{Value, json};

use super::record::{Record, State, Status};
use super::{Containers, log_options, projects, rootfs};
use crate::error::{Error, Result};
use crate::filters::Filters;
use crate::http::{Request, Response, response};
use crate::{records, time};

const FILTERS: [&str; 15] = [
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];
const STATUSES: [&str; 7] = ["created", "restarting", "running", "removing", "paused", "exited", "dead"];
const HEALTH_STATUSES: [&str; 4] = ["starting", "healthy", "unhealthy", "none"];

pub(super) async fn describe(containers: &Arc<Containers>, record: &Record, request: Request) -> Result<Response> {
    let (command, exec_ids) = (record.config.command(), containers.execs.ids_of(&record.id));
    let dir = record.pod.is_none().then(|| containers.dir.join(&record.id));
    let started = dir.as_ref().filter(|_| record.state.started_at.is_some());
    let file = |name: &str| started.map(|dir| dir.join(name)).unwrap_or_default();
    let mut document = json!({
        "Id": record.id,
        "Created": record.created,
        "Path": command.first(),
        "Args": command.get(1..),
        "State": describe_state(&record.state),
        "Image": record.image_id,
        "ResolvConfPath": file("resolv.conf"),
        "HostnamePath": file("hostname"),
        "HostsPath": file("hosts"),
        "LogPath": started.and_then(|dir| log_options::path(&record.host_config, dir)).unwrap_or_default(),
        "Name": format!("/{}", record.name),
        "RestartCount": record.state.restart_count,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": "",
        "ExecIDs": (!exec_ids.is_empty()).then_some(exec_ids),
        "HostConfig": record.host_config,
        "GraphDriver": {"Name": "overlay2", "Data": {"ID": record.id, "UpperDir": dir.as_deref().map(rootfs::upper_dir).unwrap_or_default()}},
        "Mounts": mounts(containers, record),
        "Config": record.config,
        "NetworkSettings": record.attachments.inspect(),
    });
    if request.version < crate::http::Version(1, 45) {
        crate::networks::add_implicit_aliases(&mut document["NetworkSettings"], &record.id, &record.config.hostname);
    }
    document["HostConfig"]["Links"] = super::links::describe(containers, record);
    if request.flag("size") {
        add_sizes(containers, record, &mut document).await?;
    }
    Ok(response::json(&document))
}

fn describe_state(state: &State) -> Value {
    let mut document = json!({
        "Status": state.status.name(),
        "Running": state.status.is_active(),
        "Paused": state.status.is_paused(),
        "Restarting": state.status == Status::Restarting,
        "OOMKilled": state.oom_killed,
        "Dead": false,
        "Pid": state.status.pid().unwrap_or(0),
        "ExitCode": state.exit_code,
        "Error": state.error,
        "StartedAt": time::format(state.started_at),
        "FinishedAt": time::format(state.finished_at),
    });
    if let Some(health) = &state.health {
        document["Health"] = json!(health);
    }
    document
}

fn mounts(containers: &Containers, record: &Record) -> Vec<Value> {
    let of_pod = record.pod.iter().flat_map(|pod| pod.mounts.iter().cloned());
    record.mounts.iter().filter_map(|mount| mount.describe(&containers.volumes)).chain(of_pod).collect()
}

async fn add_sizes(containers: &Arc<Containers>, record: &Record, document: &mut Value) -> Result<()> {
    if record.pod.is_some() {
        return Ok(());
    }
    let (containers, record) = (Arc::clone(containers), record.clone());
    let sizes = blocking(move || {
        let dir = containers.dir.join(&record.id);
        let lower = rootfs::lower_dirs(&containers, &record, &dir).unwrap_or_default();
        (
            records::size_of_dir(&rootfs::upper_dir(&dir)),
            lower.iter().map(|layer| records::size_of_dir(layer)).sum::<u64>(),
        )
    });
    let (written, image) = sizes.await?;
    (document["SizeRw"], document["SizeRootFs"]) = (json!(written), json!(written + image));
    Ok(())
}

pub(super) async fn list(containers: &Arc<Containers>, request: Request) -> Result<Response> {
    let filters = request.filters(&FILTERS)?;
    for (name, valid) in [("status", &STATUSES[..]), ("health", &HEALTH_STATUSES)] {
        if let Some(value) = filters.values(name).iter().find(|value| !valid.contains(&value.as_str())) {
            return Err(Error::bad_request(format!("invalid filter '{name}={value}'")));
        }
    }
    if let Some(value) = filters.values("exited").iter().find(|value| value.parse::<i32>().is_err()) {
        return Err(Error::bad_request(format!("invalid filter 'exited={value}'")));
    }
    let limit =
        request.number::<i64>("limit")?.and_then(|limit| usize::try_from(limit).ok()).filter(|limit| *limit > 0);
    let all = request.flag("all") || limit.is_some() || !filters.values("status").is_empty();
    let created = |name: &str| {
        let value = filters.values(name).first().map(String::as_str).or(request.param(name));
        value.map(|value| Ok::<_, Error>(containers.find(value)?.record.lock().created)).transpose()
    };
    let (before, since, is_task) = (created("before")?, created("since")?, filters.boolean("is-task")?);
    let mut found = containers.records();
    found.extend(projects::visible(containers, &request).await?);
    let images = match filters.values("ancestor") {
        [] => None,
        names => Some(descendants(containers, names, &found).await?),
    };
    found.retain(|record| {
        (all || record.state.status.is_active())
            && before.is_none_or(|before| record.created < before)
            && since.is_none_or(|since| record.created > since)
            && is_task != Some(true)
            && images.as_ref().is_none_or(|images| images.contains(&record.image_id))
            && matches(record, &filters)
    });
    found.sort_by_key(|record| std::cmp::Reverse(record.created));
    found.truncate(limit.unwrap_or(usize::MAX));
    Ok(response::json(&json!(summarize(containers, &found, request.flag("size")).await?)))
}

/// Returns the summaries of all containers, the newest first.
pub(crate) async fn list_all(containers: &Arc<Containers>) -> Result<Vec<Value>> {
    let mut all = containers.records();
    all.sort_by_key(|record| std::cmp::Reverse(record.created));
    summarize(containers, &all, false).await
}

/// Returns those of the containers' images that are, or were built on, one of the named images.
async fn descendants(containers: &Arc<Containers>, names: &[String], records: &[Record]) -> Result<BTreeSet<String>> {
    let mut ancestors = Vec::new();
    for name in names {
        ancestors.extend(containers.images.resolve(name).await.ok());
    }
    let (store, mut ids) =
        (containers.config.store.clone(), BTreeSet::from_iter(records.iter().map(|record| record.image_id.clone())));
    let select = move || {
        let details = |id: &String| store.catalog().details(id).ok().flatten();
        let history = |image: &ImageDetails| image.config["history"].as_array().cloned().unwrap_or_default();
        let bases: Vec<_> = ancestors.iter().filter_map(details).collect();
        // A build step adds to the history, and may add no layer.
        let extends = |image: &ImageDetails, base: &ImageDetails| {
            let (steps, base_steps) = (history(image), history(base));
            image.layers.starts_with(&base.layers)
                && (image.layers.len() > base.layers.len()
                    || (steps.len() > base_steps.len() && steps.starts_with(&base_steps)))
        };
        ids.retain(|id| {
            ancestors.contains(id) || details(id).is_some_and(|image| bases.iter().any(|base| extends(&image, base)))
        });
        ids
    };
    Ok(blocking(select).await?)
}

/// Returns the entries for `GET /system/df`.
pub(crate) async fn disk_usage(containers: &Arc<Containers>) -> Result<Vec<Value>> {
    summarize(containers, &containers.records(), true).await
}

/// Applies the filters that need only the container itself.
fn matches(record: &Record, filters: &Filters) -> bool {
    let state = &record.state;
    let has_volume = |value: &str| record.mounts.iter().any(|mount| mount.is_called(value));
    let has_network = |value: &str| {
        let settings = record.attachments.inspect();
        let mut networks = settings["Networks"].as_object().into_iter().flatten();
        networks.any(|(name, endpoint)| {
            name == value || endpoint["NetworkID"].as_str().is_some_and(|id| id.starts_with(value))
        })
    };
    let has_port =
        |field: &str, value: &str| {
            let (range, protocol) = value.split_once('/').unwrap_or((value, "tcp"));
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let range = first.parse().unwrap_or(u64::MAX)..=last.parse().unwrap_or(0);
            record.attachments.ports().iter().any(|port| {
                port["Type"] == protocol && port[field].as_u64().is_some_and(|number| range.contains(&number))
            })
        };
    filters.matches_labels(&record.config.labels)
        && (filters.matches("name", &record.name) || filters.matches("name", &format!("/{}", record.name)))
        && filters.any("id", |value| record.id.starts_with(value))
        && filters.equals("status", state.status.name())
        && filters.equals("isolation", "default")
        && filters.equals("health", state.health.as_ref().map_or("none", |health| &health.status))
        && filters.any("exited", |value| state.status == Status::Exited && value.parse() == Ok(state.exit_code))
        && filters.any("volume", has_volume)
        && filters.any("network", has_network)
        && filters.any("publish", |value| has_port("PublicPort", value))
        && filters.any("expose", |value| has_port("PrivatePort", value))
}

async fn summarize(containers: &Arc<Containers>, records: &[Record], with_sizes: bool) -> Result<Vec<Value>> {
    let (mut all, mut resolved) = (Vec::new(), BTreeMap::new());
    let mut link_names = super::links::names(containers);
    for record in records {
        let mut names = link_names.remove(&record.id).unwrap_or_default();
        names.push(format!("/{}", record.name));
        names.sort();
        let name = &record.config.image;
        if !resolved.contains_key(name) {
            resolved.insert(name, containers.images.resolve(name).await.ok());
        }
        // The name may refer to another image by now.
        let is_current = record.pod.is_some() || resolved[name].as_ref() == Some(&record.image_id);
        let image = if is_current { name } else { &record.image_id };
        let quote = |word: String| if word.contains(' ') { format!("'{word}'") } else { word };
        let mut document = json!({
            "Id": record.id,
            "Names": names,
            "Image": image,
            "ImageID": record.image_id,
            "Command": record.config.command().into_iter().map(quote).collect::<Vec<_>>().join(" "),
            "Created": record.created.as_second(),
            "Ports": record.attachments.ports(),
            "Labels": record.config.labels,
            "State": record.state.status.name(),
            "Status": status_text(&record.state, containers.now()),
            "HostConfig": {"NetworkMode": record.host_config.network_mode},
            "NetworkSettings": {"Networks": record.attachments.inspect()["Networks"]},
            "Mounts": mounts(containers, record),
        });
        if !record.host_config.annotations.is_empty() {
            document["HostConfig"]["Annotations"] = json!(record.host_config.annotations);
        }
        if with_sizes {
            add_sizes(containers, record, &mut document).await?;
        }
        all.push(document);
    }
    Ok(all)
}

/// The STATUS column of `docker ps`.
fn status_text(state: &State, now: Timestamp) -> String {
    let since = |time: Option<Timestamp>| time::describe(now.duration_since(time.unwrap_or(now)));
    let (up, ago, code) = (since(state.started_at), since(state.finished_at), state.exit_code);
    match (&state.status, state.health.as_ref().map(|health| health.status.as_str())) {
        (Status::Created, _) => "Created".to_owned(),
        (Status::Running { paused: true, .. }, _) => format!("Up {up} (Paused)"),
        (Status::Running { .. }, None) => format!("Up {up}"),
        (Status::Running { .. }, Some("starting")) => format!("Up {up} (health: starting)"),
        (Status::Running { .. }, Some(health)) => format!("Up {up} ({health})"),
        (Status::Restarting, _) => format!("Restarting ({code}) {ago} ago"),
        (Status::Exited, _) => format!("Exited ({code}) {ago} ago"),
        (Status::Removing, _) => "Removal In Progress".to_owned(),
    }
}
