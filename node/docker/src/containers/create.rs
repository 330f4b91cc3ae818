//! `POST /containers/create`.

use std::fs;
use std::sync::Arc;

use corten_base::try_blocking;
use corten_image::architecture;
use serde::Deserialize;
use serde_json::{Value, json};

use super::config::{Config, HostConfig, items};
use super::container::Container;
use super::mounts::{self, MountPoint, Planned, Source};
use super::record::{self, Record, State};
use super::{Containers, lease_name, names, projects, remove, rootfs, validate};
use crate::error::{Error, Result};
use crate::http::{Request, Response, Version, go_json, response};
use crate::networks::{Mode, Requested};
use crate::volumes::ProjectVolumes;
use crate::{ids, records};

/// The parts of the request body that are not in [`Config`].
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Body {
    host_config: HostConfig,
    networking_config: Value,
}

pub(super) async fn handle(containers: &Arc<Containers>, mut request: Request) -> Result<Response> {
    let document: Value = request.json().await?;
    let invalid = |error| Error::bad_request(format!("invalid JSON: {error}"));
    let config: Config = go_json::from_value(document.clone()).map_err(invalid)?;
    let is_empty = !validate::is_set(&document);
    let mut body: Body = go_json::from_value(document).map_err(invalid)?;
    if config.image.is_empty() {
        let message = if is_empty {
            "config cannot be empty in order to create a container"
        } else {
            "no image and no command specified"
        };
        return Err(Error::bad_request(message));
    }
    check_platform(request.param("platform"))?;
    if request.version < Version(1, 40) && body.host_config.ipc_mode.is_empty() {
        "shareable".clone_into(&mut body.host_config.ipc_mode);
    }
    let warnings = validate::host_config(&mut body.host_config, containers.engine.has_cgroup_v2())?;
    super::links::resolve(containers, request.param("name"), &config, &mut body.host_config)?;
    let image_id = containers.images.resolve(&config.image).await?;
    // A container without mounts can be created while the projects cannot be read.
    let has_mounts = !items(&body.host_config.binds).is_empty() || !body.host_config.mounts.is_empty();
    let of_projects = if has_mounts { projects::volumes(containers, &request).await? } else { Vec::new() };
    let id = ids::generate(&containers.config.random);
    let name = match request.param("name") {
        Some(name) => containers.reserve_name(name, &id)?,
        None => (0..)
            .find_map(|attempt| containers.reserve_name(&names::generate(&containers.config.random, attempt), &id).ok())
            .unwrap_or_default(),
    };
    let (shared, identity) = (Arc::clone(containers), Identity { id: id.clone(), name: name.clone(), image_id });
    let created = try_blocking(move || {
        let mut anonymous_volumes = Vec::new();
        let projects = ProjectVolumes::new(&shared.volumes, of_projects);
        create(&shared, &identity, config, body, &projects, &mut anonymous_volumes).inspect_err(|_| {
            if let Err(error) = remove::delete_files(&shared, &identity.id, &anonymous_volumes) {
                tracing::warn!(%error, "cannot clean up a partly created container");
            }
        })
    });
    let record = created.await.inspect_err(|_| containers.release_name(&name))?;
    let container = Container::new(record, containers.dir.join(&id));
    containers.index.lock().by_id.insert(id.clone(), Arc::clone(&container));
    container.emit(&containers.events, "create", &[]);
    Ok(response::created(&json!({"Id": id, "Warnings": warnings})))
}

struct Identity {
    id: String,
    name: String,
    image_id: String,
}

fn check_platform(platform: Option<&str>) -> Result<()> {
    let Some(platform) = platform else { return Ok(()) };
    let native = ["linux", architecture(), std::env::consts::ARCH];
    if platform.split('/').take(2).all(|part| native.contains(&part)) {
        return Ok(());
    }
    let error = Error::unsupported(format_args!("the platform {platform} on a linux/{} host", architecture()));
    Err(Error::not_found(error.message))
}

/// Creates the files. The record comes last, so a directory without one is a leftover. Blocks.
fn create(
    containers: &Containers,
    Identity { id, name, image_id }: &Identity,
    mut config: Config,
    Body { mut host_config, networking_config }: Body,
    projects: &ProjectVolumes,
    anonymous_volumes: &mut Vec<String>,
) -> Result<Record> {
    let dir = containers.dir.join(id);
    fs::create_dir(&dir).map_err(Error::io(format_args!("create {}", dir.display())))?;
    let lease = containers.config.store.leases().persistent(&lease_name(id))?;
    lease.pin_image(image_id)?;
    let image =
        lease.add_image(image_id)?.ok_or_else(|| Error::not_found(format!("No such image: {}", config.image)))?;
    let defaults = go_json::from_value(image.config["config"].clone());
    config
        .merge(defaults.map_err(|error| {
            Error::bad_request(format!("the config of image {} is invalid: {error}", config.image))
        })?);
    validate::config(&config)?;
    // By ID, so that the other container may be renamed. One that does not exist yet is looked up at the start.
    if let Some(Ok(other)) = host_config.ipc_mode.strip_prefix("container:").map(|name| containers.find(name)) {
        host_config.ipc_mode = format!("container:{}", other.id);
    }
    if let Some(other) = host_config.pid_mode.strip_prefix("container:") {
        host_config.pid_mode = format!("container:{}", peer(containers, other, "PidMode")?.id);
    }
    let attachments = containers.networks.prepare(Requested {
        host_config: &json!(host_config),
        networking_config,
        exposed_ports: config.exposed_ports.keys().cloned().collect(),
        mac_address: &config.mac_address,
        network_disabled: config.network_disabled,
    })?;
    if config.hostname.is_empty() {
        config.hostname = match attachments.mode() {
            Mode::Container(other) => match containers.find(other) {
                Ok(other) => other.record.lock().config.hostname.clone(),
                Err(_) => ids::short(id).to_owned(),
            },
            Mode::Private if host_config.uts_mode != "host" => ids::short(id).to_owned(),
            _ => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        };
    }
    let planned = mounts::plan(&config, &host_config, inherited_mounts(containers, &host_config)?)?;
    planned.iter().try_for_each(|planned| projects.refuse(&planned.volume.name))?;
    let layers = lease.add_layers(&image.layers)?;
    rootfs::create(&dir, &layers, &config.hostname).map_err(Error::io("create the container's file system"))?;
    rootfs::check_working_dir(&layers, &config.working_dir)?;
    let mut mounts = Vec::new();
    for Planned { mut mount, volume, populate } in planned {
        if let Source::Volume { name, subpath, .. } = &mut mount.source {
            let is_new = name.is_empty();
            *name = containers.volumes.create(volume, Some(id))?;
            anonymous_volumes.extend(is_new.then(|| name.clone()));
            if populate {
                let directory =
                    || containers.volumes.acquire(name, id).map(|root| mounts::find_subpath(&root, subpath).ok());
                let copied = rootfs::populate_volume(&layers, &mount.destination, directory);
                containers.volumes.release_mounts(id);
                copied?;
            }
        }
        mounts.push(mount);
    }
    let record = Record {
        version: record::VERSION,
        id: id.clone(),
        name: name.clone(),
        created: containers.now(),
        image_id: image.id,
        layers: image.layers,
        config,
        host_config,
        mounts,
        attachments,
        state: State::default(),
        pod: None,
    };
    records::save(&dir.join(record::FILE), &record, record.is_durable())?;
    Ok(record)
}

/// Finds a container to share something with. The status is not 404, on which clients would pull the image.
fn peer(containers: &Containers, name: &str, option: &str) -> Result<Arc<Container>> {
    let failed = |error| Error::bad_request(format!("invalid {option}: {error}"));
    containers.find(name).map_err(failed)
}

/// Returns the mounts of the containers in `VolumesFrom`, whose entries are `NAME[:ro|:rw]`.
fn inherited_mounts(containers: &Containers, host: &HostConfig) -> Result<Vec<MountPoint>> {
    let mut all = Vec::new();
    for entry in items(&host.volumes_from) {
        let (name, mode) = entry.split_once(':').unwrap_or((entry, "rw"));
        if !["ro", "rw", "z", "Z"].contains(&mode) {
            return Err(Error::bad_request(format!("invalid mode: {mode}")));
        }
        for mut mount in peer(containers, name, "VolumesFrom")?.snapshot().mounts {
            mount.read_only |= mode == "ro";
            all.extend(mount.tmpfs().is_none().then_some(mount));
        }
    }
    Ok(all)
}
