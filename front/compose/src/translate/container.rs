//! The container of a service: image, command, environment, resources and security settings.

use serde_json::{Value, json};

use super::options::Need;
use super::{Service, Translator};
use crate::images::LocalImage;
use crate::load::Node;

/// The period of `cpu_quota`, in microseconds.
const DEFAULT_CPU_PERIOD: u64 = 100_000;

impl Translator<'_> {
    /// Returns the container without ports, mounts and probes. It keeps running for `drain` seconds when told to stop.
    pub(super) fn container(&mut self, service: &Service<'_>, drain: u64) -> anyhow::Result<Value> {
        let node = service.node;
        let local = self.target.images.get(service.name);
        let pull_policy = match node.text("pull_policy").unwrap_or("missing") {
            "always" if local.is_none() => "Always",
            "never" if local.is_none() => "Never",
            "always" | "never" | "missing" | "if_not_present" | "build" => "IfNotPresent",
            other if matches!(other, "daily" | "weekly") || other.starts_with("every_") => "IfNotPresent",
            "refresh" => {
                self.warn(service, "pull_policy", "the image is pulled only if it is missing");
                "IfNotPresent"
            }
            other => {
                return Err(service.error("pull_policy", &format!("`{other}` is not always, never, missing or build")));
            }
        };
        let words = |key: &str| node.texts(key).into_iter().map(escape).collect::<Vec<_>>();
        let (mut command, mut args) = (words("entrypoint"), words("command"));
        if node.get("entrypoint").is_some() && command.iter().all(String::is_empty) {
            // An empty entrypoint removes the image's.
            command = std::mem::take(&mut args);
            if command.is_empty() {
                command.extend(self.image_config(service).cmd.iter().map(|word| escape(word)));
            }
            if command.is_empty() {
                return Err(service.error("entrypoint", "an empty entrypoint needs a `command`"));
            }
        } else if node.get("command").is_some() && args.is_empty() && command.is_empty() {
            self.warn(service, "command", "an empty command does not remove the image's");
        }
        let variable = |(name, value): (String, String)| json!({"name": name, "value": (!value.is_empty()).then(|| escape(&value))});
        Ok(json!({
            "name": service.id,
            "image": local.and_then(|image| image.pinned.clone()).unwrap_or_else(|| self.project.image(service.name)),
            "imagePullPolicy": pull_policy,
            "command": command,
            "args": args,
            "workingDir": node.text("working_dir"),
            "env": node.pairs("environment").into_iter().map(variable).collect::<Vec<_>>(),
            "stdin": node.flag("stdin_open").then_some(true),
            "tty": node.flag("tty").then_some(true),
            "resources": resources(node),
            "securityContext": self.security_context(service)?,
            "lifecycle": self.lifecycle(service, drain)?,
        }))
    }

    fn lifecycle(&mut self, service: &Service<'_>, drain: u64) -> anyhow::Result<Value> {
        let hook = |key: &str| match service.node.items(key) {
            [] => Ok(None),
            [hook] => Ok(Some(json!({"exec": {"command": hook.texts("command")}}))),
            _ => Err(service.error(key, "a container has only one hook of each kind: combine the commands")),
        };
        let (post_start, pre_stop) = (hook("post_start")?, hook("pre_stop")?);
        if pre_stop.is_some() && drain > 0 {
            self.warn(
                service,
                "pre_stop",
                &format!("requests may fail during an update unless the hook takes {drain} s"),
            );
        }
        let signal = service.node.text("stop_signal").map(|name| {
            let name = match name {
                "1" => "HUP",
                "2" => "INT",
                "3" => "QUIT",
                "9" => "KILL",
                "10" => "USR1",
                "12" => "USR2",
                "15" => "TERM",
                "28" => "WINCH",
                name => name,
            };
            format!("SIG{}", name.to_ascii_uppercase().trim_start_matches("SIG"))
        });
        let pre_stop = pre_stop.or_else(|| (drain > 0).then(|| json!({"sleep": {"seconds": drain}})));
        Ok(json!({"postStart": post_start, "preStop": pre_stop, "stopSignal": signal}))
    }

    fn security_context(&mut self, service: &Service<'_>) -> anyhow::Result<Value> {
        let node = service.node;
        let capabilities = |key: &str| -> Vec<String> {
            node.texts(key).iter().map(|name| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()).collect()
        };
        let mut context = json!({
            "privileged": node.flag("privileged").then_some(true),
            "readOnlyRootFilesystem": node.flag("read_only").then_some(true),
            "capabilities": {"add": capabilities("cap_add"), "drop": capabilities("cap_drop")},
        });
        if let Some(text) = node.text("user").filter(|text| !text.is_empty()) {
            let (user, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
            let is_name = |name: &str| name != "root" && name.parse::<u32>().is_err();
            if (is_name(user) || group.is_some_and(is_name)) && !self.can_read_image(service) {
                self.set_option(service, "user", Need::Essential, |it| it.user = Some(text.to_owned()))?;
            } else {
                context["runAsUser"] = json!(self.id(service, "user", "/etc/passwd", user)?);
                context["runAsGroup"] =
                    json!(group.map(|group| self.id(service, "user", "/etc/group", group)).transpose()?);
            }
        }
        if self.target.has_extensions && !node.flag("privileged") {
            context["seccompProfile"] = json!({"type": "RuntimeDefault"});
        }
        for option in node.texts("security_opt") {
            match option.split_once([':', '=']).unwrap_or((option, "true")) {
                ("no-new-privileges", "true") => context["allowPrivilegeEscalation"] = json!(false),
                ("no-new-privileges", "false") | ("label", "disable") => {}
                ("label", _) => {
                    self.warn(service, "security_opt", &format!("`{option}` is ignored: SELinux labels are not set"));
                }
                ("seccomp", "unconfined") => context["seccompProfile"] = json!({"type": "Unconfined"}),
                ("apparmor", "unconfined") => context["appArmorProfile"] = json!({"type": "Unconfined"}),
                ("apparmor", name) => {
                    context["appArmorProfile"] = json!({"type": "Localhost", "localhostProfile": name});
                }
                _ => return Err(service.error("security_opt", &format!("`{option}` is not supported"))),
            }
        }
        Ok(context)
    }

    /// Whether the files of a service's image are here, or are about to be.
    fn can_read_image(&self, service: &Service<'_>) -> bool {
        self.target.images_pending || self.target.images.get(service.name).is_some_and(LocalImage::has_accounts)
    }

    pub(super) fn groups(&self, service: &Service<'_>) -> anyhow::Result<Vec<u32>> {
        service
            .node
            .texts("group_add")
            .into_iter()
            .map(|name| self.id(service, "group_add", "/etc/group", name))
            .collect()
    }

    /// Converts a user or group to a number, because pods accept no names. `database` is the image's file of names.
    fn id(&self, service: &Service<'_>, key: &str, database: &str, name: &str) -> anyhow::Result<u32> {
        if let Ok(id) = name.parse() {
            return Ok(id);
        }
        if name == "root" || self.target.images_pending {
            return Ok(0);
        }
        let Some(image) = self.target.images.get(service.name).filter(|image| image.has_accounts()) else {
            return Err(service.error(key, &format!("cannot look up `{name}` without the image: use the numeric ID")));
        };
        let text = image.read(database).unwrap_or_default();
        let id =
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split(':').nth(1)?.parse().ok());
        id.ok_or_else(|| service.error(key, &format!("the image's {database} has no entry `{name}`")))
    }
}

fn resources(service: &Node) -> Value {
    let cpu = |path: &str| {
        let cores = service.text(path)?.parse::<f64>().ok().filter(|cores| *cores > 0.0)?;
        Some(format!("{}m", (cores * 1000.0).round().max(1.0)))
    };
    let memory = |path: &str| service.bytes(path).filter(|bytes| *bytes > 0).map(quantity);
    let cpu_limit = cpu("deploy.resources.limits.cpus").or_else(|| cpu("cpus")).or_else(|| {
        let period = service.count("cpu_period").filter(|period| *period > 0).unwrap_or(DEFAULT_CPU_PERIOD);
        Some(format!("{}m", (service.count("cpu_quota").filter(|quota| *quota > 0)? * 1000).div_ceil(period)))
    });
    let memory_limit = memory("deploy.resources.limits.memory").or_else(|| memory("mem_limit"));
    // A limit without a request would reserve all of it.
    let request =
        |reserved: Option<String>, limit: &Option<String>| reserved.or_else(|| limit.as_ref().map(|_| "0".to_owned()));
    let requests = json!({
        "cpu": request(cpu("deploy.resources.reservations.cpus"), &cpu_limit),
        "memory": request(memory("deploy.resources.reservations.memory").or_else(|| memory("mem_reservation")), &memory_limit),
    });
    json!({"limits": {"cpu": cpu_limit, "memory": memory_limit}, "requests": requests})
}

/// Formats bytes with the largest binary unit that is exact.
pub(super) fn quantity(bytes: u64) -> String {
    let unit = [(30, "Gi"), (20, "Mi"), (10, "Ki")].into_iter().find(|(bits, _)| bytes.trailing_zeros() >= *bits);
    unit.map_or_else(|| bytes.to_string(), |(bits, suffix)| format!("{}{suffix}", bytes >> bits))
}

/// Protects text from Kubernetes, which expands `$(NAME)` and reduces `$$` to `$`.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (index, c) in text.char_indices() {
        if c == '$' && text[index + 1..].starts_with(['$', '(']) {
            escaped.push('$');
        }
        escaped.push(c);
    }
    escaped
}
