//! Volumes, bind mounts, tmpfs, secrets and configs.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::container::quantity;
use super::{External, Service, Translator, names};
use crate::cluster::Kind;
use crate::load::{Node, parse_bytes};

/// Requested size of a claim. The local-path provisioner does not enforce it.
const CLAIM_SIZE: &str = "1Gi";
const DEFAULT_FILE_MODE: u32 = 0o444;

#[derive(Default)]
pub(super) struct Mounts {
    pub(super) volumes: Vec<Value>,
    pub(super) mounts: Vec<Value>,
    pub(super) fills: Vec<Fill>,
    /// There is a writable volume or bind mount.
    pub(super) has_data: bool,
}

/// A claim that starts as a copy of a directory of the image.
pub(crate) struct Fill {
    pub(crate) claim: String,
    pub(crate) path: String,
}

/// Returns the name of the claim for an entry of the top-level `volumes`.
pub(crate) fn claim_name(key: &str, definition: &Node) -> String {
    names::dns_label(volume_name(key, definition))
}

fn volume_name<'a>(key: &'a str, definition: &'a Node) -> &'a str {
    definition.text("name").unwrap_or(key)
}

impl Mounts {
    /// Adds a mount, and its volume unless an earlier mount has the same.
    fn add(&mut self, kind: &str, source: Value, mut mount: Value) {
        let is_shared = |volume: &&Value| kind != "emptyDir" && volume[kind] == source;
        let name = match self.volumes.iter().find(is_shared) {
            Some(volume) => volume["name"].clone(),
            None => {
                let name = json!(names::dns_label(crate::json::text(&mount["mountPath"])));
                let is_taken = self.volumes.iter().any(|volume| volume["name"] == name);
                let name = if is_taken { json!(names::hash(mount.to_string().as_bytes())) } else { name };
                self.volumes.push(json!({"name": name, kind: source}));
                name
            }
        };
        mount["name"] = name;
        self.mounts.push(mount);
    }

    fn add_tmpfs(&mut self, path: &str, size: Option<u64>, read_only: bool) {
        let source = json!({"medium": "Memory", "sizeLimit": size.filter(|size| *size > 0).map(quantity)});
        self.add("emptyDir", source, json!({"mountPath": path, "readOnly": read_only.then_some(true)}));
    }
}

impl Translator<'_> {
    pub(super) fn mounts(&mut self, service: &Service<'_>, replicas: u64) -> anyhow::Result<Mounts> {
        let mut mounts = Mounts::default();
        for entry in service.node.items("volumes") {
            self.add_volume(service, entry, replicas, &mut mounts)?;
        }
        for entry in service.node.texts("tmpfs") {
            let (path, options) = entry.split_once(':').unwrap_or((entry, ""));
            let mut size = None;
            for option in
                options.split(',').filter(|option| !matches!(*option, "" | "rw" | "ro" | "exec" | "mode=1777"))
            {
                match option.strip_prefix("size=").and_then(parse_bytes) {
                    Some(bytes) => size = Some(bytes),
                    None => self.warn(service, "tmpfs", &format!("the option `{option}` is ignored")),
                }
            }
            mounts.add_tmpfs(path, size, options.split(',').any(|option| option == "ro"));
        }
        if let Some(size) = service.node.bytes("shm_size") {
            mounts.add_tmpfs("/dev/shm", Some(size), false);
        }
        for section in ["secrets", "configs"] {
            for entry in service.node.items(section) {
                self.add_file(section, entry, &mut mounts)?;
            }
        }
        self.report_image_volumes(service, &mounts);
        Ok(mounts)
    }

    /// Warns of each `VOLUME` of the image without a mount. Compose would keep its data in an anonymous volume.
    fn report_image_volumes(&mut self, service: &Service<'_>, mounts: &Mounts) {
        let is_mounted =
            |path: &Path| mounts.mounts.iter().any(|mount| path == Path::new(crate::json::text(&mount["mountPath"])));
        let paths = self.image_config(service)["Volumes"].as_object().into_iter().flat_map(|volumes| volumes.keys());
        let lost: Vec<String> = paths.filter(|path| *path != "/tmp" && !is_mounted(Path::new(path))).cloned().collect();
        for path in lost {
            let message = format!(
                "the data in the image's VOLUME {path} is lost when the container restarts: mount a volume there to keep it"
            );
            self.warn(service, "volumes", &message);
        }
    }

    fn add_volume(
        &mut self,
        service: &Service<'_>,
        entry: &Node,
        replicas: u64,
        mounts: &mut Mounts,
    ) -> anyhow::Result<()> {
        let (path, read_only) = (entry.require("target")?, entry.flag("read_only"));
        let mut mount = json!({"mountPath": path, "readOnly": read_only.then_some(true)});
        match entry.require("type")? {
            "tmpfs" => mounts.add_tmpfs(path, entry.bytes("tmpfs.size"), read_only),
            "image" => {
                mount["subPath"] = json!(entry.text("image.subpath"));
                mounts.add(
                    "image",
                    json!({"reference": entry.require("source")?, "pullPolicy": "IfNotPresent"}),
                    mount,
                );
            }
            "bind" => {
                mount["mountPropagation"] = json!(match entry.text("bind.propagation") {
                    Some("slave" | "rslave") => Some("HostToContainer"),
                    Some("shared" | "rshared") => Some("Bidirectional"),
                    _ => None,
                });
                mount["recursiveReadOnly"] =
                    json!((read_only && entry.text("bind.recursive") == Some("readonly")).then_some("Enabled"));
                mounts.add("hostPath", json!({"path": entry.require("source")?}), mount);
                mounts.has_data |= !read_only;
            }
            _ => {
                if entry.get("source").is_none() && replicas > 1 {
                    self.warn(service, "volumes", &format!("the replicas share the anonymous volume {path}"));
                }
                let claim = self.claim(service, entry, path)?;
                if !entry.flag("volume.nocopy") && entry.get("volume.subpath").is_none() {
                    mounts.fills.push(Fill { claim: claim.clone(), path: path.to_owned() });
                }
                mount["subPath"] = json!(entry.text("volume.subpath"));
                mounts.add("persistentVolumeClaim", json!({"claimName": claim}), mount);
                mounts.has_data |= !read_only;
            }
        }
        Ok(())
    }

    /// Adds the claim of a named or anonymous volume, and returns its name.
    fn claim(&mut self, service: &Service<'_>, entry: &Node, path: &str) -> anyhow::Result<String> {
        let named = entry.text("source").and_then(|key| Some((key, self.project.resource("volumes", key)?)));
        let (name, definition) = match named {
            Some((key, definition)) => (volume_name(key, definition).to_owned(), definition),
            None => (format!("{}-{}", service.id, names::hash(path.as_bytes())), entry),
        };
        let claim = names::dns_label(&name);
        if !self.reserve(format!("PersistentVolumeClaim {claim}"), &format!("volume {name}"), definition)? {
            return Ok(claim);
        }
        if definition.flag("external") {
            self.manifests.external.push(External {
                kind: Kind::Claim,
                name: claim.clone(),
                definition: definition.clone(),
            });
        } else {
            let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": CLAIM_SIZE}}});
            let object = self.object(Kind::Claim, &claim, None, definition.pairs("labels"), json!({"spec": spec}));
            self.manifests.shared.push(object);
        }
        Ok(claim)
    }

    /// Mounts a secret or config. Its object is named after its content, so old pods keep theirs during an update.
    fn add_file(&mut self, section: &str, entry: &Node, mounts: &mut Mounts) -> anyhow::Result<()> {
        let (project, source) = (self.project, entry.require("source")?);
        let definition = project.resource(section, source).unwrap_or(entry);
        let (kind, directory) =
            if section == "secrets" { (Kind::Secret, "/run/secrets") } else { (Kind::ConfigMap, "") };
        let base = definition.text("name").unwrap_or(source);
        let content = project.content(section, source);
        let name = names::dns_label(
            &content.map_or_else(|| base.to_owned(), |content| format!("{base}-{}", names::hash(content))),
        );
        if self.reserve(format!("{} {name}", kind.name()), &format!("{section}.{source}"), definition)? {
            match content {
                None => {
                    self.manifests.external.push(External { kind, name: name.clone(), definition: definition.clone() });
                }
                Some(content) => {
                    let body = match (kind, std::str::from_utf8(content)) {
                        (Kind::Secret, _) => json!({"data": {source: BASE64_STANDARD.encode(content)}}),
                        (_, Ok(text)) => json!({"data": {source: text}}),
                        (_, Err(_)) => json!({"binaryData": {source: BASE64_STANDARD.encode(content)}}),
                    };
                    let object = self.object(kind, &name, None, definition.pairs("labels"), body);
                    self.manifests.shared.push(object);
                }
            }
        }
        let target = entry.text("target").unwrap_or(source);
        let path = if target.starts_with('/') { target.to_owned() } else { format!("{directory}/{target}") };
        let items = json!([{"key": source, "path": source, "mode": entry.mode("mode").unwrap_or(DEFAULT_FILE_MODE)}]);
        let (field, name_field) = if kind == Kind::Secret { ("secret", "secretName") } else { ("configMap", "name") };
        mounts.add(
            field,
            json!({name_field: name, "items": items}),
            json!({"mountPath": path, "subPath": source, "readOnly": true}),
        );
        Ok(())
    }
}
