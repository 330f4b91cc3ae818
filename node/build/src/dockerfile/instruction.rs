//! The syntax of each instruction. Variables are not expanded yet.

use super::words::{Heredoc, json_array, split, split_first, split_flags, with_heredocs};
use crate::{Error, Location, Result};

/// The instructions and their flags.
const KEYWORDS: [(&str, &[&str]); 18] = [
    ("ADD", &["chown", "chmod", "link", "exclude", "checksum", "unpack", "keep-git-dir"]),
    ("ARG", &[]),
    ("CMD", &[]),
    ("COPY", &["from", "chown", "chmod", "link", "exclude", "parents"]),
    ("ENTRYPOINT", &[]),
    ("ENV", &[]),
    ("EXPOSE", &[]),
    ("FROM", &["platform"]),
    ("HEALTHCHECK", &["interval", "timeout", "start-period", "start-interval", "retries"]),
    ("LABEL", &[]),
    ("MAINTAINER", &[]),
    ("ONBUILD", &[]),
    ("RUN", &["mount", "network", "security", "device"]),
    ("SHELL", &[]),
    ("STOPSIGNAL", &[]),
    ("USER", &[]),
    ("VOLUME", &[]),
    ("WORKDIR", &[]),
];
const BOOLEAN_FLAGS: [&str; 4] = ["link", "parents", "unpack", "keep-git-dir"];
const REPEATABLE_FLAGS: [&str; 3] = ["mount", "exclude", "device"];

/// One instruction.
#[derive(Clone, Debug)]
pub(crate) struct Instruction {
    /// In upper case.
    pub(crate) keyword: &'static str,
    flags: Vec<(String, String)>,
    pub(crate) command: Command,
    pub(crate) heredocs: Vec<Heredoc>,
    pub(crate) location: Location,
}

/// The arguments of an instruction.
#[derive(Clone, Debug)]
pub(crate) enum Command {
    From {
        image: String,
        name: Option<String>,
    },
    Arg(Vec<(String, Option<String>)>),
    Env(Vec<(String, String)>),
    Label(Vec<(String, String)>),
    Run(CommandLine),
    Cmd(CommandLine),
    Entrypoint(CommandLine),
    /// `COPY` or `ADD`.
    Copy {
        sources: Vec<String>,
        destination: String,
    },
    Expose(Vec<String>),
    Volume(Vec<String>),
    Shell(Vec<String>),
    Maintainer(String),
    User(String),
    Workdir(String),
    StopSignal(String),
    /// `None` for `HEALTHCHECK NONE`.
    Healthcheck(Option<CommandLine>),
    /// The trigger's text.
    Onbuild(String),
}

/// A command in either form.
#[derive(Clone, Debug)]
pub(crate) enum CommandLine {
    Shell(String),
    Exec(Vec<String>),
}

impl Instruction {
    pub(super) fn parse(location: Location, heredocs: Vec<Heredoc>, escape: char) -> Result<Self> {
        let (word, rest) = split_first(&location.text);
        let Some(&(keyword, known)) = KEYWORDS.iter().find(|(keyword, _)| keyword.eq_ignore_ascii_case(word)) else {
            let hint = suggestion(&word.to_ascii_uppercase(), KEYWORDS.iter().map(|(keyword, _)| *keyword));
            return Err(Error::syntax(format!("unknown instruction: {word:.100}{hint}")));
        };
        let (flags, rest) = split_flags(rest, escape);
        let flags = check_flags(&flags, known)?;
        let command = command(keyword, rest, &heredocs, escape)?;
        Ok(Self { keyword, flags, command, heredocs, location })
    }

    pub(crate) fn flag(&self, name: &'static str) -> Option<&str> {
        self.flags(name).next()
    }

    pub(crate) fn flags(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.flags.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn boolean_flag(&self, name: &'static str) -> Option<bool> {
        self.flag(name).map(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The text after the keyword.
    pub(crate) fn arguments(&self) -> &str {
        split_first(&self.location.text).1
    }

    /// Returns a shell command followed by the instruction's here-documents.
    pub(crate) fn with_heredocs(&self, command: &str) -> String {
        with_heredocs(command, &self.heredocs)
    }
}

/// Returns the here-documents that an instruction starts, without content.
pub(super) fn heredocs(text: &str) -> Vec<Heredoc> {
    let (mut keyword, mut rest) = split_first(text);
    if keyword.eq_ignore_ascii_case("ONBUILD") {
        (keyword, rest) = split_first(rest);
    }
    let can_have = ["RUN", "COPY", "ADD"].iter().any(|name| name.eq_ignore_ascii_case(keyword));
    if !can_have || matches!(json_array(split_flags(rest, '\\').1), Ok(Some(_))) {
        return Vec::new();
    }
    split(rest, '\\').iter().filter_map(|word| Heredoc::start(word)).collect()
}

fn check_flags(words: &[String], known: &[&str]) -> Result<Vec<(String, String)>> {
    let mut flags: Vec<(String, String)> = Vec::new();
    for word in words {
        let (name, value) = word.split_once('=').map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
        let is_boolean = BOOLEAN_FLAGS.contains(&name);
        let is_valid = |value: &str| !is_boolean || ["true", "false"].contains(&value.to_ascii_lowercase().as_str());
        let message = match value.or(is_boolean.then_some("true")) {
            _ if !known.contains(&name) => format!("unknown flag: --{name}{}", suggestion(name, known.iter().copied())),
            _ if !REPEATABLE_FLAGS.contains(&name) && flags.iter().any(|(seen, _)| seen == name) => {
                format!("duplicate flag specified: --{name}")
            }
            None => format!("missing a value on flag: --{name}"),
            Some(value) if !is_valid(value) => format!("expecting boolean value for flag --{name}, not: {value}"),
            Some(value) => {
                flags.push((name.to_owned(), value.to_owned()));
                continue;
            }
        };
        return Err(Error::syntax(message));
    }
    Ok(flags)
}

fn suggestion<'a>(word: &str, names: impl Iterator<Item = &'a str>) -> String {
    let close = names.filter(|name| word.len() <= name.len() + 2).map(|name| (strsim::osa_distance(word, name), name));
    close
        .min()
        .filter(|(distance, _)| *distance <= 2)
        .map(|(_, name)| format!(" (did you mean {name}?)"))
        .unwrap_or_default()
}

fn command(keyword: &str, rest: &str, heredocs: &[Heredoc], escape: char) -> Result<Command> {
    let list = || Ok::<_, Error>(json_array(rest)?.unwrap_or_else(|| split(rest, escape)));
    Ok(match keyword {
        "FROM" => from(&split(rest, escape))?,
        "CMD" => Command::Cmd(command_line(rest)?),
        "ENTRYPOINT" => Command::Entrypoint(command_line(rest)?),
        "COPY" | "ADD" => {
            let mut sources = list()?;
            let Some(destination) = sources.pop().filter(|_| !sources.is_empty()) else {
                return Err(Error::syntax(format!(
                    "{keyword} requires at least two arguments, but only one was provided. Destination could not be \
                     determined"
                )));
            };
            if !heredocs.is_empty() && Heredoc::start(&destination).is_some() {
                return Err(Error::syntax(format!("{keyword} cannot accept a heredoc as a destination")));
            }
            Command::Copy { sources, destination }
        }
        "MAINTAINER" | "USER" | "WORKDIR" | "STOPSIGNAL" if rest.is_empty() => {
            return Err(Error::syntax(format!("{keyword} requires exactly one argument")));
        }
        _ if rest.is_empty() => return Err(Error::syntax(format!("{keyword} requires at least one argument"))),
        "MAINTAINER" => Command::Maintainer(rest.to_owned()),
        "USER" => Command::User(rest.to_owned()),
        "WORKDIR" => Command::Workdir(rest.to_owned()),
        "STOPSIGNAL" => Command::StopSignal(rest.to_owned()),
        "RUN" => Command::Run(command_line(rest)?),
        "ENV" => Command::Env(pairs(keyword, rest, escape)?),
        "LABEL" => Command::Label(pairs(keyword, rest, escape)?),
        "ARG" => Command::Arg(split(rest, escape).iter().map(|word| assignment(keyword, word)).collect::<Result<_>>()?),
        "EXPOSE" => Command::Expose(split(rest, escape)),
        "VOLUME" => Command::Volume(list()?),
        "SHELL" => match json_array(rest)? {
            Some(shell) if shell.is_empty() => return Err(Error::syntax("SHELL requires at least one argument")),
            Some(shell) => Command::Shell(shell),
            None => return Err(Error::syntax("SHELL requires the arguments to be in JSON form")),
        },
        "HEALTHCHECK" => healthcheck(rest)?,
        _ => onbuild(rest, heredocs, escape)?,
    })
}

fn from(words: &[String]) -> Result<Command> {
    match words {
        [image] => Ok(Command::From { image: image.clone(), name: None }),
        [image, keyword, name] if keyword.eq_ignore_ascii_case("AS") => {
            let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
                && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
            if !is_valid {
                let why = "name can't start with a number or contain symbols";
                return Err(Error::syntax(format!("invalid name for build stage: {name:?}, {why}")));
            }
            Ok(Command::From { image: image.clone(), name: Some(name.to_ascii_lowercase()) })
        }
        _ => Err(Error::syntax("FROM requires either one or three arguments")),
    }
}

fn command_line(text: &str) -> Result<CommandLine> {
    Ok(json_array(text)?.map_or_else(|| CommandLine::Shell(text.to_owned()), CommandLine::Exec))
}

fn assignment(keyword: &str, word: &str) -> Result<(String, Option<String>)> {
    match word.split_once('=') {
        Some(("", _)) => Err(Error::syntax(format!("{keyword} names can not be blank"))),
        Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
        None => Ok((word.to_owned(), None)),
    }
}

/// Parses `name=value ...`, or the older `name value`.
fn pairs(keyword: &str, text: &str, escape: char) -> Result<Vec<(String, String)>> {
    let words = split(text, escape);
    if words.first().is_some_and(|first| !first.contains('=')) {
        return match split_first(text) {
            (_, "") => Err(Error::syntax(format!("{keyword} must have two arguments"))),
            (name, value) => Ok(vec![(name.to_owned(), value.to_owned())]),
        };
    }
    let pair = |word: &String| match assignment(keyword, word)? {
        (name, Some(value)) => Ok((name, value)),
        _ => Err(Error::syntax(format!("Syntax error - can't find = in {word:?}. Must be of the form: name=value"))),
    };
    words.iter().map(pair).collect()
}

fn healthcheck(text: &str) -> Result<Command> {
    let (kind, rest) = split_first(text);
    match (kind.to_ascii_uppercase().as_str(), command_line(rest)?) {
        ("NONE", _) if rest.is_empty() => Ok(Command::Healthcheck(None)),
        ("NONE", _) => Err(Error::syntax("HEALTHCHECK NONE takes no arguments")),
        ("CMD", line) if rest.is_empty() || matches!(&line, CommandLine::Exec(words) if words.is_empty()) => {
            Err(Error::syntax("Missing command after HEALTHCHECK CMD"))
        }
        ("CMD", line) => Ok(Command::Healthcheck(Some(line))),
        (kind, _) => Err(Error::syntax(format!("Unknown type {kind:?} in HEALTHCHECK (try CMD)"))),
    }
}

fn onbuild(text: &str, heredocs: &[Heredoc], escape: char) -> Result<Command> {
    match split_first(text).0.to_ascii_uppercase().as_str() {
        "ONBUILD" => Err(Error::syntax("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed")),
        keyword @ ("FROM" | "MAINTAINER") => {
            Err(Error::syntax(format!("{keyword} isn't allowed as an ONBUILD trigger")))
        }
        _ => {
            Instruction::parse(Location { text: text.to_owned(), ..Location::default() }, heredocs.to_vec(), escape)?;
            Ok(Command::Onbuild(with_heredocs(text, heredocs)))
        }
    }
}
