//! The instructions that edit an image config, and their history entries as BuildKit writes them.

use std::collections::BTreeSet;

use corten_build_api::glob::clean;
use corten_image::Platform;
use serde_json::{Map, Value, json};

use crate::dockerfile::{self, Budget, Command, CommandLine, Expander, Instruction, Variables};
use crate::{Error, Result};

type TypeTest = fn(&Value) -> bool;

/// The fields that an image inherits from its base, with a test of their type.
const FIELDS: [(&str, TypeTest); 13] = [
    ("User", Value::is_string),
    ("ExposedPorts", Value::is_object),
    ("Env", Value::is_array),
    ("Entrypoint", Value::is_array),
    ("Cmd", Value::is_array),
    ("Volumes", Value::is_object),
    ("WorkingDir", Value::is_string),
    ("Labels", Value::is_object),
    ("StopSignal", Value::is_string),
    ("ArgsEscaped", Value::is_boolean),
    ("Healthcheck", Value::is_object),
    ("OnBuild", Value::is_array),
    ("Shell", Value::is_array),
];
/// The flags of `HEALTHCHECK` that are durations, and their fields.
const DURATIONS: [(&str, &str); 4] = [
    ("interval", "Interval"),
    ("timeout", "Timeout"),
    ("start-period", "StartPeriod"),
    ("start-interval", "StartInterval"),
];

/// Applies the instructions of `docker commit --change` or `docker import --change` to the `config` object of an image
/// config (the one with `Env` and `Cmd`). After an error it is unchanged.
pub fn apply_changes(config: &mut Value, changes: &[String]) -> Result<()> {
    let mut changed = if config.is_object() { config.clone() } else { json!({}) };
    for (field, has_type) in FIELDS {
        if !has_type(&changed[field]) {
            remove(&mut changed, field);
        }
    }
    let dockerfile = dockerfile::parse("change", changes.join("\n").as_bytes())?;
    let variables = &mut environment(&changed);
    let mut editor = Editor {
        config: &mut changed,
        variables,
        escape: dockerfile.escape,
        budget: &Budget::default(),
        has_cmd: &mut false,
    };
    for instruction in &dockerfile.instructions {
        editor.apply(instruction).map_err(|error| error.at(&instruction.location))?;
    }
    if config.get("ArgsEscaped").is_none() {
        remove(&mut changed, "ArgsEscaped");
    }
    *config = changed;
    Ok(())
}

/// Edits a `config` object whose fields have the right types.
pub(super) struct Editor<'a> {
    pub(super) config: &'a mut Value,
    pub(super) variables: &'a mut Variables,
    pub(super) escape: char,
    pub(super) budget: &'a Budget,
    /// A `CMD` was applied, so `ENTRYPOINT` keeps it.
    pub(super) has_cmd: &'a mut bool,
}

impl Editor<'_> {
    /// Applies an instruction. Returns its history entry.
    pub(super) fn apply(&mut self, instruction: &Instruction) -> Result<String> {
        let expander = Expander { variables: self.variables, escape: self.escape, budget: self.budget };
        let config = &mut *self.config;
        let words = |words: &[String]| words.iter().map(|word| expander.word(word)).collect::<Result<Vec<_>>>();
        let arguments = match &instruction.command {
            Command::Env(pairs) | Command::Label(pairs) => {
                self.budget.charge_entries(pairs.len())?;
                let pairs = pairs.iter().map(|(name, value)| Ok((expander.word(name)?, expander.word(value)?)));
                let pairs = pairs.collect::<Result<Vec<_>>>()?;
                for (name, value) in &pairs {
                    if name.is_empty() {
                        return Err(Error::invalid(format!("{} names can not be blank", instruction.keyword)));
                    } else if instruction.keyword == "ENV" {
                        self.budget.charge_comparisons(self.variables.count())?;
                        set_env(config, name, value);
                        self.variables.set(name, value);
                    } else {
                        config["Labels"][name] = value.as_str().into();
                    }
                }
                pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
            }
            Command::Cmd(line) => {
                *self.has_cmd = true;
                config["ArgsEscaped"] = true.into();
                set_command(config, "Cmd", line)
            }
            Command::Entrypoint(line) => {
                if !*self.has_cmd {
                    remove(config, "Cmd");
                }
                set_command(config, "Entrypoint", line)
            }
            Command::Expose(specs) => {
                let mut ports = BTreeSet::new();
                words(specs)?
                    .join(" ")
                    .split_whitespace()
                    .try_for_each(|spec| add_ports(spec, &mut ports, self.budget))?;
                add_to_set(config, "ExposedPorts", ports.into_iter().collect())
            }
            Command::Volume(paths) => {
                self.budget.charge_entries(paths.len())?;
                let paths = words(paths)?;
                if paths.iter().any(|path| path.trim().is_empty()) {
                    return Err(Error::invalid("VOLUME specified can not be an empty string"));
                }
                add_to_set(config, "Volumes", paths)
            }
            Command::User(user) => set(config, "User", expander.word(user)?),
            Command::Workdir(path) => {
                let path = expander.word(path)?;
                set(config, "WorkingDir", if path.starts_with('/') { path } else { absolute(config, &path) })
            }
            Command::StopSignal(signal) => {
                let signal = expander.word(signal)?;
                if corten_runtime::oci::signal(&signal).is_none_or(|number| number == 0) {
                    return Err(Error::invalid(format!("invalid signal: {signal}")));
                }
                set(config, "StopSignal", signal)
            }
            Command::Shell(shell) => {
                config["Shell"] = json!(shell);
                format!("[{}]", shell.join(" "))
            }
            Command::Healthcheck(line) => healthcheck(config, instruction, line.as_ref())?,
            Command::Onbuild(trigger) => {
                match config["OnBuild"].as_array_mut() {
                    Some(triggers) => triggers.push(trigger.as_str().into()),
                    None => config["OnBuild"] = json!([trigger]),
                }
                trigger.clone()
            }
            _ => {
                return Err(Error::invalid(format!(
                    "{} is not a valid change command",
                    instruction.keyword.to_lowercase()
                )));
            }
        };
        Ok(format!("{} {arguments}", instruction.keyword))
    }
}

/// Returns the fields of a base image's `config` that are set.
pub(super) fn inherit(base: &Value) -> Value {
    let is_empty = |value: &Value| [json!(""), json!([]), json!({}), json!(false)].contains(value);
    let fields = FIELDS.iter().filter(|(field, has_type)| has_type(&base[field]) && !is_empty(&base[field]));
    Value::Object(fields.map(|(field, _)| ((*field).to_owned(), base[field].clone())).collect())
}

/// Sets the platform of an image config. Its variant stays if the platform has none and the same architecture.
pub(super) fn set_platform(image: &mut Value, platform: &Platform) {
    let [os, architecture, variant] = platform.parts();
    if !variant.is_empty() {
        image["variant"] = variant.into();
    } else if image["architecture"] != architecture {
        remove(image, "variant");
    }
    image["architecture"] = architecture.into();
    image["os"] = os.into();
}

pub(super) fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

pub(super) fn environment(config: &Value) -> Variables {
    let mut variables = Variables::default();
    for entry in strings(&config["Env"]) {
        let (name, value) = entry.split_once('=').unwrap_or((&entry, ""));
        variables.set(name, value);
    }
    variables
}

pub(super) fn set_env(config: &mut Value, name: &str, value: &str) {
    let entry = Value::from(format!("{name}={value}"));
    let Some(entries) = config["Env"].as_array_mut() else {
        config["Env"] = json!([entry]);
        return;
    };
    match entries.iter_mut().rfind(|old| assigns(old, name)) {
        Some(old) => *old = entry,
        None => entries.push(entry),
    }
}

/// Whether an entry of `Env` sets this variable.
pub(super) fn assigns(entry: &Value, name: &str) -> bool {
    entry
        .as_str()
        .and_then(|entry| entry.strip_prefix(name))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('='))
}

pub(super) fn remove(config: &mut Value, field: &str) {
    if let Some(fields) = config.as_object_mut() {
        fields.shift_remove(field);
    }
}

/// Resolves a path against the working directory.
pub(super) fn absolute(config: &Value, path: &str) -> String {
    let directory = if path.starts_with('/') { "" } else { config["WorkingDir"].as_str().unwrap_or_default() };
    format!("/{}", clean(&format!("{directory}/{path}")))
}

/// Returns a command's arguments, which start with the image's shell if it is in shell form.
pub(super) fn arguments(config: &Value, line: &CommandLine) -> Vec<String> {
    match (line, strings(&config["Shell"])) {
        (CommandLine::Exec(arguments), _) => arguments.clone(),
        (CommandLine::Shell(text), shell) if shell.is_empty() => {
            vec!["/bin/sh".to_owned(), "-c".to_owned(), text.clone()]
        }
        (CommandLine::Shell(text), shell) => shell.into_iter().chain([text.clone()]).collect(),
    }
}

fn set(config: &mut Value, field: &str, value: String) -> String {
    config[field] = value.as_str().into();
    value
}

fn set_command(config: &mut Value, field: &str, line: &CommandLine) -> String {
    let arguments = arguments(config, line);
    config[field] = json!(arguments);
    if arguments.is_empty() {
        remove(config, field);
    }
    quoted(&arguments)
}

fn add_to_set(config: &mut Value, field: &str, members: Vec<String>) -> String {
    for member in &members {
        config[field][member] = Map::new().into();
    }
    format!("[{}]", members.join(" "))
}

/// Adds the container ports of `[[ip:]host:]port[-port][/protocol]`.
fn add_ports(spec: &str, ports: &mut BTreeSet<String>, budget: &Budget) -> Result<()> {
    let container = spec.rsplit(':').next().unwrap_or_default();
    let (range, protocol) = container.split_once('/').unwrap_or((container, ""));
    let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() };
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err(Error::invalid(format!("invalid proto: {protocol}")));
    }
    let (low, high) = range.split_once('-').unwrap_or((range, range));
    match (low.parse::<u16>(), high.parse::<u16>()) {
        (Ok(low), Ok(high)) if low <= high => {
            budget.charge_entries(usize::from(high - low) + 1)?;
            ports.extend((low..=high).map(|port| format!("{port}/{protocol}")));
        }
        _ => return Err(Error::invalid(format!("invalid containerPort: {range}"))),
    }
    Ok(())
}

fn healthcheck(config: &mut Value, instruction: &Instruction, line: Option<&CommandLine>) -> Result<String> {
    let test: Vec<String> = match line {
        None => vec!["NONE".to_owned()],
        Some(CommandLine::Shell(text)) => vec!["CMD-SHELL".to_owned(), text.clone()],
        Some(CommandLine::Exec(arguments)) => ["CMD".to_owned()].into_iter().chain(arguments.clone()).collect(),
    };
    let (mut check, mut history) = (json!({"Test": test}), format!("&{{{}", quoted(&test)));
    for (flag, field) in DURATIONS {
        let nanoseconds = instruction.flag(flag).map_or(Ok(0), |text| duration(flag, text))?;
        if nanoseconds > 0 {
            check[field] = nanoseconds.into();
        }
        let interval = corten_base::duration::to_text(std::time::Duration::from_nanos(nanoseconds.unsigned_abs()));
        history.push_str(&format!(" \"{interval}\""));
    }
    let text = instruction.flag("retries").unwrap_or("0");
    let invalid = |_| Error::invalid(format!("--retries must be a number that is not negative, not {text:?}"));
    let retries: u32 = text.parse().map_err(invalid)?;
    if retries > 0 {
        check["Retries"] = retries.into();
    }
    config["Healthcheck"] = check;
    // Go's %q prints a number as a character.
    let retries = match retries {
        7..=13 => format!("\\{}", &"abtnvfr"[retries as usize - 7..][..1]),
        0..32 => format!("\\x{retries:02x}"),
        _ => char::from_u32(retries).unwrap_or_default().to_string(),
    };
    Ok(format!("{history} '{retries}'}}"))
}

/// Parses a duration such as `1m30s` into nanoseconds.
fn duration(flag: &str, text: &str) -> Result<i64> {
    match corten_base::duration::parse_lenient(text).and_then(|duration| i64::try_from(duration.as_nanos()).ok()) {
        Some(nanoseconds @ (0 | 1_000_000..)) => Ok(nanoseconds),
        Some(_) => Err(Error::invalid(format!("Interval {flag:?} cannot be less than 1ms"))),
        None => Err(Error::invalid(format!("invalid duration {text:?} for --{flag}: use a unit, as in 30s or 1m30s"))),
    }
}

fn quoted(words: &[String]) -> String {
    format!("[{}]", words.iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(" "))
}
