//! The volume endpoints.

use std::sync::Arc;

use corten_base::{blocking, try_blocking};
use http::Method;
use serde_json::{Value, json};

use super::{ANONYMOUS_LABEL, DRIVER, NewVolume, ProjectVolumes, Volume, Volumes};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::{Request, Response, Version, response};
use crate::records;

/// `of_projects` has the volumes of the compose services that the client sees.
pub(crate) async fn handle(volumes: &Arc<Volumes>, of_projects: Vec<Volume>, mut request: Request) -> Result<Response> {
    let name = request.path.split_once('/').map(|(_, name)| name.to_owned());
    let is_create = request.method == Method::POST && name.as_deref() == Some("create");
    let new: NewVolume = if is_create { request.json().await? } else { NewVolume::default() };
    let volumes = Arc::clone(volumes);
    try_blocking(move || {
        let volumes = &*volumes;
        let projects = ProjectVolumes::new(volumes, of_projects);
        if is_create {
            projects.refuse(&new.name)?;
        }
        match (&request.method, name.as_deref()) {
            _ if is_create => Ok(response::created(&describe(volumes, &volumes.get(&volumes.create(new, None)?)?))),
            (&Method::GET, None) => list(volumes, &projects, &request),
            (&Method::POST, Some("prune")) => prune(volumes, &request),
            (&Method::GET, Some(name)) if let Some(volume) = projects.get(name) => {
                Ok(response::json(&describe_claim(volumes, volume)))
            }
            (&Method::DELETE, Some(name)) if let Err(error) = projects.refuse(name) => Err(error),
            (&Method::GET, Some(name)) => Ok(response::json(&describe(volumes, &volumes.get(name)?))),
            (&Method::DELETE, Some(name)) if request.flag("force") && volumes.get(name).is_err() => {
                Ok(response::no_content())
            }
            (&Method::DELETE, Some(name)) => volumes.remove(name).map(|()| response::no_content()),
            _ => Err(Error::no_route()),
        }
    })
    .await
}

/// Returns the entries for `GET /system/df`.
pub(crate) async fn disk_usage(volumes: &Arc<Volumes>) -> Result<Vec<Value>> {
    let volumes = Arc::clone(volumes);
    let with_usage = move |volumes: &Volumes, volume: &Volume| {
        let mut document = describe(volumes, volume);
        // The size of another file system is unknown.
        let size = if volume.options.is_some() {
            json!(-1)
        } else {
            json!(records::size_of_dir(&volumes.mount_point(&volume.name)))
        };
        document["UsageData"] = json!({"RefCount": volume.users.len(), "Size": size});
        document
    };
    Ok(blocking(move || volumes.list().iter().map(|volume| with_usage(&volumes, volume)).collect()).await?)
}

fn describe(volumes: &Volumes, volume: &Volume) -> Value {
    json!({
        "CreatedAt": format!("{:.0}", volume.created),
        "Driver": DRIVER,
        "Labels": volume.labels,
        "Mountpoint": volumes.mount_point(&volume.name),
        "Name": volume.name,
        "Options": volume.options,
        "Scope": "local",
    })
}

/// The files of a claim may be on another node.
fn describe_claim(volumes: &Volumes, volume: &Volume) -> Value {
    let mut document = describe(volumes, volume);
    document["Mountpoint"] = json!("");
    document
}

fn list(volumes: &Volumes, projects: &ProjectVolumes, request: &Request) -> Result<Response> {
    let filters = request.filters(&["dangling", "driver", "label", "name"])?;
    let dangling = filters.boolean("dangling")?;
    let is_selected = |volume: &&Volume| {
        dangling.is_none_or(|dangling| dangling == volume.users.is_empty())
            && filters.equals("driver", DRIVER)
            && filters.matches("name", &volume.name)
            && filters.matches_labels(&volume.labels.clone().unwrap_or_default())
    };
    let mut found = Vec::from_iter(volumes.list().iter().filter(is_selected).map(|volume| describe(volumes, volume)));
    found.extend(projects.0.iter().filter(is_selected).map(|volume| describe_claim(volumes, volume)));
    Ok(response::json(&json!({"Volumes": found, "Warnings": null})))
}

fn prune(volumes: &Volumes, request: &Request) -> Result<Response> {
    let filters = request.filters(&["all", "label", "label!"])?;
    let includes_named = filters.boolean("all")?.unwrap_or(request.version < Version(1, 42));
    if let Some(dir) = volumes.unknown_users.lock().iter().find(|dir| dir.exists()) {
        return Err(Error::conflict(format!(
            "cannot tell which volumes are unused, because the container in {} could not be loaded: repair or delete \
             that directory, or use `docker volume rm`",
            dir.display()
        )));
    }
    let (mut deleted, mut reclaimed) = (Vec::new(), 0);
    for volume in volumes.list() {
        let labels: Labels = volume.labels.unwrap_or_default();
        let is_selected = (includes_named || labels.contains_key(ANONYMOUS_LABEL)) && filters.matches_labels(&labels);
        if is_selected && volume.users.is_empty() && volume.options.is_none() {
            let size = records::size_of_dir(&volumes.mount_point(&volume.name));
            match volumes.remove(&volume.name) {
                Ok(()) => {
                    reclaimed += size;
                    deleted.push(volume.name);
                }
                Err(error) if error.status.is_server_error() => return Err(error),
                // Removed or taken into use meanwhile.
                Err(_) => {}
            }
        }
    }
    volumes.events.emit_prune("volume", reclaimed);
    Ok(response::json(&json!({"VolumesDeleted": deleted, "SpaceReclaimed": reclaimed})))
}
