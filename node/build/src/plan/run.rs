//! Plans `RUN` and its mounts.

use std::collections::BTreeMap;

use corten_build_api::glob::clean;
use serde::Serialize;

use super::stage::Scope;
use super::{PROXY_ARGS, Planner, Source, config, copy};
use crate::dockerfile::{CommandLine, Heredoc, Instruction, Variables};
use crate::{Error, Location, NetworkMode, Result};

/// A `RUN` step. Its serialized form is part of the cache key.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Run {
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<String>,
    /// The proxy variables that are not in `env`.
    #[serde(skip)]
    pub(crate) proxy_env: Vec<String>,
    pub(crate) cwd: String,
    pub(crate) user: String,
    pub(crate) network: NetworkMode,
    pub(crate) mounts: Vec<RunMount>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct RunMount {
    /// An absolute path; empty for a secret that is only a variable.
    pub(crate) target: String,
    pub(crate) read_only: bool,
    pub(crate) kind: MountKind,
    /// The files of a bind mount, or the initial content of a cache.
    #[serde(skip)]
    pub(crate) content: Option<(Source, String)>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) enum MountKind {
    Bind,
    Cache {
        id: String,
        sharing: Sharing,
        access: Access,
    },
    Secret {
        id: String,
        is_required: bool,
        env: Option<String>,
        access: Access,
    },
    Ssh {
        id: String,
        is_required: bool,
        access: Access,
    },
    Tmpfs {
        size: Option<u64>,
    },
    /// A here-document that starts with `#!`.
    Script(String),
}

/// How concurrent steps use a cache mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Sharing {
    Shared,
    /// A step that finds it in use gets another directory.
    Private,
    /// A step that finds it in use waits.
    Locked,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Access {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// Returns the step and its history entry.
pub(super) fn plan(
    planner: &mut Planner<'_>,
    scope: &Scope<'_>,
    instruction: &Instruction,
    line: &CommandLine,
) -> Result<(Run, String)> {
    if instruction.flag("device").is_some() {
        return Err(Error::invalid("RUN --device is not supported"));
    }
    if let Some(mode) = instruction.flag("security").filter(|mode| *mode != "sandbox") {
        return Err(Error::invalid(format!("RUN --security={mode} is not supported: steps always run in the sandbox")));
    }
    let network = match instruction.flag("network") {
        None | Some("default") => planner.request.network,
        Some("none") => NetworkMode::None,
        Some("host") => NetworkMode::Host,
        Some(other) => {
            return Err(Error::invalid(format!("invalid network mode {other:?}: use default, none or host")));
        }
    };
    let mounts = instruction.flags("mount").map(|text| mount(planner, scope, text, &instruction.location));
    let mut mounts = mounts.collect::<Result<Vec<_>>>()?;
    let mut env = scope.expander.variables.clone();
    for (index, socket) in mounts.iter_mut().filter(|mount| matches!(mount.kind, MountKind::Ssh { .. })).enumerate() {
        if socket.target.is_empty() {
            socket.target = format!("/run/buildkit/ssh_agent.{index}");
        }
        if env.get("SSH_AUTH_SOCK").is_none() {
            env.set("SSH_AUTH_SOCK", &socket.target);
        }
    }
    let line = match (line, script(instruction, line)) {
        (_, Some(heredoc)) if heredoc.text().starts_with("#!") => {
            let target = format!("/dev/pipes/{}", clean(&heredoc.name));
            mounts.push(RunMount {
                target: target.clone(),
                read_only: true,
                kind: MountKind::Script(heredoc.text()),
                content: None,
            });
            CommandLine::Shell(target)
        }
        (_, Some(heredoc)) => CommandLine::Shell(heredoc.text()),
        (CommandLine::Shell(text), None) => CommandLine::Shell(instruction.with_heredocs(text)),
        (CommandLine::Exec(args), None) if args.is_empty() => {
            return Err(Error::invalid("RUN requires at least one argument"));
        }
        (exec, None) => exec.clone(),
    };
    let (args, variables) = (config::arguments(scope.config, &line), scope.expander.variables);
    planner.budget.charge(variables.bytes())?;
    let mut history = vec!["RUN".to_owned()];
    let is_recorded = |name: &&String| !planner.request.is_classic || variables.get(name).is_some();
    let recorded: Vec<&String> = scope.args.iter().filter(is_recorded).collect();
    history.extend((!recorded.is_empty()).then(|| format!("|{}", recorded.len())));
    history.extend(recorded.iter().map(|name| format!("{name}={}", variables.get(name).unwrap_or_default())));
    history.extend(args.iter().cloned().chain(["# buildkit".to_owned()]));

    let run = Run {
        args,
        env: env.to_env(),
        proxy_env: proxy_env(&planner.request.build_args, variables),
        cwd: scope.absolute("."),
        user: scope.setting("User"),
        network,
        mounts,
    };
    Ok((run, history.join(" ")))
}

/// Returns the proxy variables in both cases. A build argument in one case is the default for the other.
fn proxy_env(build_args: &BTreeMap<String, String>, variables: &Variables) -> Vec<String> {
    let names = PROXY_ARGS.into_iter().flat_map(|name| [name.to_owned(), name.to_ascii_lowercase()]);
    let entry = |name: String| {
        let in_any_case = || build_args.iter().find(|(given, _)| given.eq_ignore_ascii_case(&name));
        let (_, value) = build_args.get_key_value(&name).or_else(in_any_case)?;
        Some(format!("{name}={value}"))
    };
    names.filter(|name| variables.get(name).is_none()).filter_map(entry).collect()
}

/// Returns the here-document if it is the whole command.
fn script<'a>(instruction: &'a Instruction, line: &CommandLine) -> Option<&'a Heredoc> {
    let (CommandLine::Shell(text), [heredoc]) = (line, instruction.heredocs.as_slice()) else { return None };
    Heredoc::start(text).filter(|whole| whole.name == heredoc.name).map(|_| heredoc)
}

/// Returns the first line of a script, for the name of its step.
pub(super) fn summary(instruction: &Instruction, line: &CommandLine) -> Option<String> {
    let mut lines = script(instruction, line)?.content.trim().lines();
    Some(format!("{}{}", lines.next()?, if lines.next().is_some() { "..." } else { "" }))
}

fn mount(planner: &mut Planner<'_>, scope: &Scope<'_>, text: &str, location: &Location) -> Result<RunMount> {
    let mut options = Options::parse(text, scope)?;
    let kind = options.take("type").map_or_else(|| "bind".to_owned(), |kind| kind.to_ascii_lowercase());
    let mut target = options.take("target").filter(|target| !target.is_empty());
    let read_only = options.boolean("ro")?.or(options.boolean("rw")?.map(|writable| !writable));
    let mut content = None;
    if kind == "bind" || kind == "cache" && options.0.contains_key("from") {
        let source = copy::from(planner, options.take("from").as_deref(), location)?;
        let path = clean(&options.take("source").unwrap_or_default());
        planner.need(&source, path.clone());
        content = Some((source, path));
    }
    let parsed = match kind.as_str() {
        "bind" => MountKind::Bind,
        "cache" => {
            let id = options.take("id").or_else(|| target.clone()).unwrap_or_default();
            let sharing = match options.take("sharing").map(|sharing| sharing.to_ascii_lowercase()).as_deref() {
                None | Some("shared") => Sharing::Shared,
                Some("private") => Sharing::Private,
                Some("locked") => Sharing::Locked,
                Some(other) => {
                    return Err(Error::invalid(format!(
                        "unsupported sharing value {other:?}: use shared, private or locked"
                    )));
                }
            };
            MountKind::Cache { id, sharing, access: options.access(0o755)? }
        }
        "secret" => {
            let (id, env) = (options.take("id"), options.take("env"));
            let from_target = || target.as_deref().and_then(|target| target.rsplit('/').next()).map(str::to_owned);
            let id = options.take("source").or(id).or_else(from_target);
            let id = id.ok_or_else(|| Error::invalid("invalid secret mount. one of source, target required"))?;
            let default = format!("/run/secrets/{}", id.rsplit('/').next().unwrap_or_default());
            target = target.or(env.is_none().then_some(default));
            MountKind::Secret {
                id,
                is_required: options.boolean("required")? == Some(true),
                env,
                access: options.access(0o400)?,
            }
        }
        "tmpfs" => MountKind::Tmpfs { size: options.take("size").as_deref().map(size).transpose()? },
        "ssh" => MountKind::Ssh {
            id: options.take("id").filter(|id| !id.is_empty()).unwrap_or_else(|| "default".to_owned()),
            is_required: options.boolean("required")? == Some(true),
            access: options.access(0o600)?,
        },
        other => {
            return Err(Error::invalid(format!(
                "unsupported mount type {other:?}: use bind, cache, secret, ssh or tmpfs"
            )));
        }
    };
    if let Some(key) = options.0.keys().next() {
        return Err(Error::invalid(format!("unexpected key '{key}' in '{text}' for a {kind} mount")));
    }
    let target = match target.map(|target| scope.absolute(&target)) {
        None if kind == "secret" || kind == "ssh" => String::new(),
        None => return Err(Error::invalid(format!("the mount '{text}' has no target"))),
        Some(target) if target == "/" => return Err(Error::invalid("invalid mount target \"/\"")),
        Some(target) => target,
    };
    Ok(RunMount { target, read_only: read_only.unwrap_or(kind == "bind" || kind == "secret"), kind: parsed, content })
}

/// The options of a mount that have not been used yet.
struct Options(BTreeMap<String, String>);

impl Options {
    fn parse(text: &str, scope: &Scope<'_>) -> Result<Self> {
        let mut options = BTreeMap::new();
        for field in text.split(',') {
            let (key, value) = field.split_once('=').map_or((field, None), |(key, value)| (key, Some(value)));
            let key = key.to_ascii_lowercase();
            let key = match key.as_str() {
                "dst" | "destination" => "target",
                "src" => "source",
                "readonly" => "ro",
                "readwrite" => "rw",
                other => other,
            };
            let value = match (key, value) {
                ("ro" | "rw" | "required", None) => "true".to_owned(),
                (_, None) => return Err(Error::invalid(format!("invalid field '{field}' must be a key=value pair"))),
                ("from", Some(value)) => value.to_owned(),
                (_, Some(value)) => scope.expander.word(value)?,
            };
            options.insert(key.to_owned(), value);
        }
        Ok(Self(options))
    }

    fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    fn parsed<T>(&mut self, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>> {
        let Some(text) = self.take(key) else { return Ok(None) };
        parse(&text).map(Some).ok_or_else(|| Error::invalid(format!("invalid value for {key}: {text}")))
    }

    fn boolean(&mut self, key: &str) -> Result<Option<bool>> {
        self.parsed(key, |text| match text.to_ascii_lowercase().as_str() {
            "1" | "t" | "true" => Some(true),
            "0" | "f" | "false" => Some(false),
            _ => None,
        })
    }

    fn access(&mut self, default_mode: u32) -> Result<Access> {
        let mode = self.parsed("mode", |text| u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777))?;
        let (uid, gid) = (self.parsed("uid", |text| text.parse().ok())?, self.parsed("gid", |text| text.parse().ok())?);
        Ok(Access { mode: mode.unwrap_or(default_mode), uid: uid.unwrap_or(0), gid: gid.unwrap_or(0) })
    }
}

/// Parses a size with a binary unit, such as `64m` or `1.5GiB`.
fn size(text: &str) -> Result<u64> {
    corten_base::size::parse_binary(text).ok_or_else(|| Error::invalid(format!("invalid value for size: {text}")))
}
