//! Volumes, bind mounts, tmpfs, secrets and configs.

use base64::prelude::{BASE64_STANDARD, Engine};
use corten_api::pod_options;
use serde_json::{Value, json};

use super::container::quantity;
use super::{External, Scope, Service, Translator, files, names};
use crate::load::{IS_VOLUME, MOUNT_OWNER, Node, parse_bytes, volume_sources};
use crate::object::{Kind, Object};

/// The key of a volume that has its claim's `CLASS:SIZE`.
pub(crate) const STORAGE_KEY: &str = "x-corten-storage";
/// Requested size of a claim without that key. The local-path provisioner does not enforce it.
const CLAIM_SIZE: &str = "1Gi";
const MIN_CLAIM_BYTES: u64 = 1 << 20;
const DEFAULT_FILE_MODE: u32 = 0o444;

#[derive(Default)]
pub(super) struct Mounts {
    pub(super) volumes: Vec<Value>,
    pub(super) mounts: Vec<Value>,
    pub(super) fills: Vec<Fill>,
    /// The mount paths of all volumes that start as a copy of the image.
    filled: Vec<String>,
    /// The `VOLUME`s of the image that have a claim.
    pub(super) image_volumes: Vec<String>,
    /// There is a writable volume or bind mount.
    pub(super) has_data: bool,
}

/// A claim that starts as a copy of a directory of the image.
#[derive(Clone)]
pub(crate) struct Fill {
    pub(crate) claim: String,
    pub(crate) path: String,
}

/// Returns the name of the claim for an entry of the top-level `volumes`.
pub(crate) fn claim_name(scope: &Scope, key: &str, definition: &Node) -> String {
    let name = volume_name(key, definition);
    if definition.flag("external") { names::dns_label(name) } else { scope.name(name) }
}

pub(crate) fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": CLAIM_SIZE}}})
}

/// Returns the spec of the claim for an entry of the top-level `volumes`.
fn defined_claim_spec(definition: &Node) -> anyhow::Result<Value> {
    let mut spec = claim_spec();
    let Some(storage) = definition.get(STORAGE_KEY) else { return Ok(spec) };
    let text = storage.text("").unwrap_or_default();
    // `10m` is ten mebibytes in a compose file, but a hundredth of a byte in Kubernetes.
    let size = |size: &str| {
        let binary = size.strip_suffix('i').or(size.strip_suffix("iB")).unwrap_or(size);
        parse_bytes(binary).filter(|bytes| *bytes >= MIN_CLAIM_BYTES)
    };
    let is_class = |class: &str| class.split('.').all(|label| names::dns_label(label) == label);
    let parsed = text.split_once(':').and_then(|(class, text)| Some((class, size(text.trim())?)));
    let (class, bytes) = parsed.filter(|(class, _)| is_class(class)).ok_or_else(|| {
        storage.error(format!("`{text}` is not CLASS:SIZE with at least 1Mi, such as local-volume:10Gi"))
    })?;
    spec["storageClassName"] = json!(class);
    spec["resources"]["requests"]["storage"] = json!(quantity(bytes));
    Ok(spec)
}

fn volume_name<'a>(key: &'a str, definition: &'a Node) -> &'a str {
    definition.text("name").unwrap_or(key)
}

impl Mounts {
    /// Adds a mount, and its volume unless an earlier mount has the same.
    pub(super) fn add(&mut self, kind: &str, source: Value, mut mount: Value) {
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

    pub(super) fn has_claim(&self) -> bool {
        self.volumes.iter().any(|volume| volume.get("persistentVolumeClaim").is_some())
    }

    pub(super) fn add_claim(&mut self, claim: &str, mount: Value, is_filled: bool) {
        let path = crate::json::text(&mount["mountPath"]).to_owned();
        self.has_data |= mount["readOnly"] != true;
        self.filled.extend(is_filled.then(|| path.clone()));
        self.fills.extend((is_filled && mount["subPath"].is_null()).then(|| Fill { claim: claim.to_owned(), path }));
        self.add("persistentVolumeClaim", json!({"claimName": claim}), mount);
    }
}

impl Translator<'_> {
    pub(super) fn mounts(&mut self, service: &Service<'_>, replicas: u64, is_job: bool) -> anyhow::Result<Mounts> {
        let mut mounts = Mounts::default();
        for entry in service.node.items("volumes") {
            self.add_volume(service, entry, replicas, &mut mounts)?;
        }
        for entry in service.node.texts("tmpfs") {
            let (path, options) = entry.split_once(':').unwrap_or((entry, ""));
            self.add_tmpfs(service, path, options.split(',').map(str::to_owned).collect(), &mut mounts);
        }
        if let Some(size) = service.node.bytes("shm_size").filter(|size| *size > 0) {
            self.add_tmpfs(service, "/dev/shm", vec![format!("size={size}"), "mode=1777".to_owned()], &mut mounts);
        }
        for section in ["secrets", "configs"] {
            for entry in service.node.items(section) {
                self.add_file(section, entry, &mut mounts)?;
            }
        }
        let is_source = |other: &Node| {
            volume_sources(other, &self.project.defined)
                .is_ok_and(|all| all.iter().any(|(name, _)| *name == service.name))
        };
        let keeps_own = self.project.defined.values().any(is_source) || (!is_job && replicas <= 1);
        self.add_image_volumes(service, keeps_own, &mut mounts)?;
        for path in self.unmounted_volumes(service.name, &mounts).into_iter().filter(|_| !is_job) {
            let message = format!("each replica loses the data in the image's VOLUME {path} when it restarts");
            self.warn(service, "volumes", &message);
        }
        if self.target.has_extensions {
            self.options.values.fill = mounts.filled.iter().filter(|path| path.starts_with('/')).cloned().collect();
        }
        Ok(mounts)
    }

    /// Adds a tmpfs. On Corten, a node replaces the volume with one that has all the options, for each start.
    fn add_tmpfs(&mut self, service: &Service<'_>, path: &str, mut options: Vec<String>, mounts: &mut Mounts) {
        let is_portable =
            |option: &str| matches!(option, "rw" | "ro" | "exec" | "mode=1777") || option.starts_with("size=");
        let is_honoured = if self.target.has_extensions { pod_options::is_tmpfs_option } else { is_portable };
        for option in options.extract_if(.., |option| !is_honoured(option)).filter(|option| !option.is_empty()) {
            self.warn(service, "tmpfs", &format!("the option `{option}` is ignored"));
        }
        let size = options.iter().rev().find_map(|option| parse_bytes(option.strip_prefix("size=")?));
        let source = json!({"medium": "Memory", "sizeLimit": size.filter(|size| *size > 0).map(quantity)});
        let read_only = options.iter().any(|option| option == "ro");
        mounts.add("emptyDir", source, json!({"mountPath": path, "readOnly": read_only.then_some(true)}));
        if self.target.has_extensions && path.starts_with('/') {
            options.retain(|option| !option.starts_with("size=") || option.ends_with('%'));
            options.insert(0, "noexec".to_owned());
            options.extend(size.map(|size| format!("size={size}")));
            self.options.values.tmpfs.insert(path.to_owned(), options);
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
        let is_filled = !entry.flag("volume.nocopy") && entry.get("volume.subpath").is_none();
        let project = self.project;
        let named = entry.text("source").and_then(|key| Some((key, project.resource("volumes", key)?)));
        if let Some((key, definition)) = named
            && let Some(storage) = definition.get(STORAGE_KEY)
            && (definition.flag("external") || !definition.entries("driver_opts").is_empty())
        {
            return Err(storage.error(format!("volumes.{key} has `external` or `driver_opts`: remove {STORAGE_KEY}")));
        }
        match (entry.require("type")?, named) {
            ("tmpfs", _) => {
                let size = entry.bytes("tmpfs.size").map(|size| format!("size={size}"));
                let mode = entry.mode("tmpfs.mode").map(|mode| format!("mode={mode:o}"));
                let options = [size, mode, read_only.then(|| "ro".to_owned())];
                self.add_tmpfs(service, path, options.into_iter().flatten().collect(), mounts);
            }
            ("image", _) => {
                mount["subPath"] = json!(entry.text("image.subpath"));
                mounts.add(
                    "image",
                    json!({"reference": entry.require("source")?, "pullPolicy": "IfNotPresent"}),
                    mount,
                );
            }
            (files::TYPE, _) => self.add_files(service, entry, mounts)?,
            ("bind", _) => {
                mount["mountPropagation"] = json!(match entry.text("bind.propagation") {
                    Some("slave" | "rslave") => Some("HostToContainer"),
                    Some("shared" | "rshared") => Some("Bidirectional"),
                    _ => None,
                });
                mount["recursiveReadOnly"] =
                    json!((read_only && entry.text("bind.recursive") == Some("readonly")).then_some("Enabled"));
                let source = entry.require("source")?;
                let is_engine = self.add_docker_socket(service, source)?;
                // Without a type, the node would put a directory in place of a missing socket.
                mounts.add("hostPath", json!({"path": source, "type": is_engine.then_some("Socket")}), mount);
                mounts.has_data |= !read_only;
                mounts.filled.extend((is_filled && entry.flag(IS_VOLUME)).then(|| path.to_owned()));
            }
            (_, Some((key, definition))) if !definition.entries("driver_opts").is_empty() => {
                mount["subPath"] = json!(entry.text("volume.subpath"));
                self.add_driver_volume(service, key, definition, mount, mounts)?;
            }
            _ => {
                if named.is_none() && replicas > 1 {
                    self.warn(service, "volumes", &format!("the replicas share the anonymous volume {path}"));
                }
                let claim = match named {
                    Some((key, definition)) => self.claim(volume_name(key, definition), definition)?,
                    None => self.anonymous_claim(entry.text(MOUNT_OWNER).unwrap_or(service.name), path, entry)?,
                };
                mount["subPath"] = json!(entry.text("volume.subpath"));
                mounts.add_claim(&claim, mount, is_filled);
            }
        }
        Ok(())
    }

    /// Mounts a volume whose `driver_opts` name a file system. `load` has replaced those that name a directory.
    fn add_driver_volume(
        &mut self,
        service: &Service<'_>,
        key: &str,
        definition: &Node,
        mut mount: Value,
        mounts: &mut Mounts,
    ) -> anyhow::Result<()> {
        let options = definition.get("driver_opts").unwrap_or(definition);
        let flags: Vec<&str> = options.text("o").unwrap_or_default().split(',').map(str::trim).collect();
        let device = options.text("device").unwrap_or_default();
        match (options.text("type").unwrap_or_default(), device.split_once(":/")) {
            ("tmpfs", _) => {
                if !self.reserve(format!("the tmpfs volume {key}"), &format!("service {}", service.name), options)? {
                    return Err(options.error(format!("the tmpfs volume {key} can be mounted only once")));
                }
                let flags = ["exec"].into_iter().chain(flags).chain((mount["readOnly"] == true).then_some("ro"));
                self.add_tmpfs(
                    service,
                    crate::json::text(&mount["mountPath"]),
                    flags.map(str::to_owned).collect(),
                    mounts,
                );
            }
            ("nfs" | "nfs4", Some((host, path))) => {
                let server = flags.iter().find_map(|flag| flag.strip_prefix("addr=")).unwrap_or(host);
                for flag in flags.iter().filter(|it| !matches!(**it, "" | "ro" | "rw") && !it.starts_with("addr=")) {
                    let message =
                        format!("volumes.{key}: the option `{flag}` is ignored: set it in the nodes' nfsmount.conf");
                    self.manifests.warnings.push(options.location.describe(message));
                }
                if flags.contains(&"ro") {
                    mount["readOnly"] = json!(true);
                }
                mounts.has_data |= mount["readOnly"] != true;
                mounts.add("nfs", json!({"server": server, "path": format!("/{path}")}), mount);
            }
            _ => {
                return Err(options.error(format!(
                    "volumes.{key}.driver_opts must name an absolute directory with `o: bind`, an NFS export or a tmpfs: \
                     mount other file systems on the node, and use a bind mount"
                )));
            }
        }
        Ok(())
    }

    /// Adds the claim of the anonymous volume of a service, and returns its name.
    pub(super) fn anonymous_claim(&mut self, service: &str, path: &str, source: &Node) -> anyhow::Result<String> {
        let name = format!("{}-{}", names::dns_label(service), names::hash(path.as_bytes()));
        self.claim(&name, &source.location_only())
    }

    /// Adds the claim of a volume, and returns its name.
    fn claim(&mut self, name: &str, definition: &Node) -> anyhow::Result<String> {
        let claim = claim_name(&self.scope, name, definition);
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
            let spec = defined_claim_spec(definition)?;
            let object = self.object(Kind::Claim, &claim, None, definition.pairs("labels"), json!({"spec": spec}));
            self.manifests.shared.push(Object::new(object)?);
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
        let name = match content {
            Some(content) => self.scope.name(&format!("{base}-{}", names::hash(content))),
            None => names::dns_label(base),
        };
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
                    self.manifests.shared.push(Object::new(object)?);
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

#[cfg(test)]
mod tests {
    use crate::translate::tests::convert;

    #[test]
    fn one_key_chooses_the_class_and_size_of_a_volume() {
        for (keys, expected) in [
            ("x-corten-storage: local-volume:10Gi", r#""local-volume" "10Gi""#),
            ("x-corten-storage: fast.ssd:500m", r#""fast.ssd" "500Mi""#),
            ("x-corten-storage: local-volume:2GB", r#""local-volume" "2Gi""#),
            ("x-corten-storage: local-volume:2GiB", r#""local-volume" "2Gi""#),
            ("labels: {}", r#"null "1Gi""#),
            ("x-corten-storage: local-volume", "is not CLASS:SIZE"),
            ("x-corten-storage: local-volume:10", "is not CLASS:SIZE"),
            ("x-corten-storage: 'Local Volume:1g'", "is not CLASS:SIZE"),
            ("x-corten-storage: ':1g'", "is not CLASS:SIZE"),
            ("x-corten-storage: a:1g, external: true", "remove x-corten-storage"),
        ] {
            let file = format!("{{services: {{a: {{image: i, volumes: ['v:/v']}}}}, volumes: {{v: {{{keys}}}}}}}");
            let found = convert(&file).map(|manifests| {
                let spec = manifests.objects().find(|it| it.kind() == super::Kind::Claim).unwrap().spec_json();
                format!("{} {}", spec["storageClassName"], spec["resources"]["requests"]["storage"])
            });
            let (Ok(found) | Err(found)) = found;
            assert!(found.contains(expected), "{keys}: {found}");
        }
    }
}
