//! The keys through which a service takes its network or its mounts from elsewhere.

use std::collections::BTreeMap;
use std::path::Path;

use super::node::{Node, Value};
use super::normalize::Paths;

type Services = BTreeMap<String, Node>;

/// Field of a mount that `volumes_from` has added: the service that declares it.
pub(crate) const MOUNT_OWNER: &str = "x-owner";
/// Field of a bind mount that stands for a volume, and so is filled from the image.
pub(crate) const IS_VOLUME: &str = "x-volume";

/// Returns the service that `network_mode` names.
pub(crate) fn network_owner<'a>(service: &'a Node, services: &'a Services) -> Option<&'a str> {
    let mode = service.text("network_mode")?;
    mode.strip_prefix("service:").or_else(|| by_container(mode.strip_prefix("container:")?, services))
}

/// Returns the services that `volumes_from` names, each with whether its mounts are read-only.
pub(crate) fn volume_sources<'a>(service: &'a Node, services: &'a Services) -> anyhow::Result<Vec<(&'a str, bool)>> {
    let source = |entry: &'a Node| {
        let text = entry.text("").unwrap_or_default();
        let (name, is_read_only) = match text.rsplit_once(':') {
            Some((name, mode @ ("ro" | "rw"))) => (name, mode == "ro"),
            _ => (text, false),
        };
        let name = match name.strip_prefix("container:") {
            None => name,
            Some(container) => by_container(container, services)
                .ok_or_else(|| entry.error(format!("no service of the project has the container_name {container}")))?,
        };
        Ok((name, is_read_only))
    };
    service.items("volumes_from").iter().map(source).collect()
}

fn by_container<'a>(container: &str, services: &'a Services) -> Option<&'a str> {
    services
        .iter()
        .find(|(_, service)| service.text("container_name") == Some(container))
        .map(|(name, _)| name.as_str())
}

/// Adds the dependencies that `links`, `network_mode` and `volumes_from` imply.
pub(super) fn add_dependencies(services: &mut Services) -> anyhow::Result<()> {
    let mut implied = Vec::new();
    for (name, service) in services.iter() {
        let links = service.texts("links").into_iter().filter_map(|link| link.split(':').next());
        let restarting = links.chain(network_owner(service, services)).map(|other| (other, true));
        let sources = volume_sources(service, services)?.into_iter().map(|(other, _)| (other, false));
        implied.extend(restarting.chain(sources).map(|(other, restart)| (name.clone(), other.to_owned(), restart)));
    }
    for (name, other, restart) in implied {
        let Some(service) = services.get_mut(&name) else { continue };
        let mut dependencies = service.remove("depends_on").unwrap_or_else(|| service.with_fields(&[]));
        if dependencies.child(&other).is_none() {
            let mut dependency = service.with_fields(&[("condition", "service_started")]);
            if restart {
                dependency.insert("restart", service.with(Value::Literal("true".to_owned())));
            }
            dependencies.insert(&other, dependency);
        }
        service.insert("depends_on", dependencies);
    }
    Ok(())
}

/// Replaces the mounts of volumes whose `driver_opts` name a directory with bind mounts.
pub(super) fn bind_volumes(service: &mut Node, volumes: &Node) {
    for mount in service.child_mut("volumes").map(Node::children_mut).unwrap_or_default() {
        let source = mount.text("source").filter(|_| mount.text("type") == Some("volume"));
        let Some(options) = source.and_then(|source| volumes.child(source)?.get("driver_opts")) else { continue };
        let flags: Vec<&str> = options.text("o").unwrap_or_default().split(',').map(str::trim).collect();
        let device = options.text("device").filter(|_| flags.contains(&"bind") || flags.contains(&"rbind"));
        let subpath = mount.text("volume.subpath").unwrap_or_default();
        let Some(path) = device.and_then(|device| bind_source(device, subpath)) else { continue };
        let yes = mount.with(Value::Literal("true".to_owned()));
        if flags.contains(&"ro") {
            mount.insert("read_only", yes.clone());
        }
        mount.insert(IS_VOLUME, yes);
        mount.insert("type", mount.with_text("bind"));
        mount.insert("source", mount.with_text(path));
    }
}

/// Returns an absolute path in the form that the source of a bind mount has, because a claim is named after it.
fn bind_source(device: &str, subpath: &str) -> Option<String> {
    let base = Some(Path::new(device)).filter(|path| path.has_root())?;
    Some(Paths { base, home: None }.resolve(&base.join(subpath).to_string_lossy()).display().to_string())
}

/// Adds the mounts of `volumes_from` to a service. Those services must have theirs already.
pub(super) fn inherit_volumes(service: &mut Node, services: &Services) -> anyhow::Result<()> {
    let mut mounts = service.items("volumes").to_vec();
    // The service's own mounts win, and then those of later sources.
    for (name, is_read_only) in volume_sources(service, services)?.into_iter().rev() {
        let shared = services.get(name).map_or(&[][..], |source| source.items("volumes"));
        for mount in shared.iter().filter(|mount| mount.text("type") != Some("tmpfs")) {
            if mounts.iter().any(|known| known.text("target") == mount.text("target")) {
                continue;
            }
            let mut mount = mount.clone();
            mount.charge()?;
            if mount.get(MOUNT_OWNER).is_none() {
                mount.insert(MOUNT_OWNER, mount.with_text(name));
            }
            if is_read_only {
                mount.insert("read_only", mount.with(Value::Literal("true".to_owned())));
            }
            mounts.push(mount);
        }
    }
    if !mounts.is_empty() {
        service.insert("volumes", service.with(Value::List(mounts)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_device_keeps_its_separators() {
        for (device, subpath, expected) in [
            ("/srv/db", "", Some("/srv/db")),
            ("/srv/old/../db/", "a/b", Some("/srv/db/a/b")),
            (r"C:\data", "a", cfg!(windows).then_some(r"C:\data\a")),
            ("data", "", None),
        ] {
            assert_eq!(super::bind_source(device, subpath).as_deref(), expected);
        }
    }
}
