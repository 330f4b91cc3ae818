//! Unparsed option values: the common form of the command line, the configuration file and the saved flags.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, CommandFactory, FromArgMatches, Parser};
use serde::{Deserialize, Serialize};

use super::Options;

/// Values by long option name. Paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Values(pub(crate) BTreeMap<String, Vec<String>>);

impl Values {
    pub(crate) fn set(&mut self, name: &str, value: impl ToString) {
        self.0.insert(name.to_owned(), vec![value.to_string()]);
    }

    pub(crate) fn first(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.first().map(String::as_str)
    }

    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        self.first(name).map(PathBuf::from)
    }

    /// The options whose names pass the filter.
    pub(crate) fn filter(&self, keep: impl Fn(&str) -> bool) -> Self {
        Self(self.0.clone().into_iter().filter(|(name, _)| keep(name)).collect())
    }

    /// These options, and those of `lower` that are not among them.
    pub(crate) fn over(&self, lower: &Self) -> Self {
        Self(lower.0.clone().into_iter().chain(self.0.clone()).collect())
    }

    /// The equivalent command-line arguments.
    pub(crate) fn arguments(&self) -> Vec<String> {
        self.0.iter().flat_map(|(name, values)| values.iter().map(move |value| format!("--{name}={value}"))).collect()
    }

    pub(super) fn parse(&self) -> anyhow::Result<Options> {
        Options::try_parse_from(std::iter::once("corten".to_owned()).chain(self.arguments())).map_err(|error| {
            let text = error.to_string();
            let summary: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            anyhow!("{}", summary.join(" ").trim_start_matches("error: "))
        })
    }
}

/// The declaration of each option.
pub(super) fn declarations() -> Vec<Arg> {
    Options::command().get_arguments().cloned().collect()
}

/// Resolves the value against `base` if the option takes a path.
pub(super) fn resolve(option: &Arg, value: &str, base: &Path) -> std::io::Result<String> {
    let is_path = option.get_value_names().unwrap_or_default().iter().any(|name| match name.as_str() {
        "FILE" | "DIR" => true,
        "LOCATION" => !value.contains("://"),
        "OUTPUT" => value != "-",
        _ => false,
    });
    if !is_path || value.is_empty() {
        return Ok(value.to_owned());
    }
    let path = std::path::absolute(base.join(value))?.into_os_string();
    path.into_string().map_err(|_| std::io::Error::other("the path is not valid UTF-8"))
}

/// Accepts all of [`Options`], and collects only those that the user typed.
impl FromArgMatches for Values {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut values = Self::default();
        values.update_from_arg_matches(matches)?;
        Ok(values)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for option in declarations() {
            let (id, name) = (option.get_id().as_str(), option.get_long().unwrap_or_default());
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let values = matches.get_raw(id).into_iter().flatten().map(|value| {
                let text = value.to_str().ok_or_else(|| clap::Error::new(ErrorKind::InvalidUtf8))?;
                resolve(&option, text, Path::new("")).map_err(|error| {
                    clap::Error::raw(ErrorKind::Io, format!("cannot resolve --{name} {text}: {error}"))
                })
            });
            self.0.insert(name.to_owned(), values.collect::<Result<_, _>>()?);
        }
        Ok(())
    }
}

impl Args for Values {
    fn augment_args(command: Command) -> Command {
        Options::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Options::augment_args_for_update(command)
    }
}
