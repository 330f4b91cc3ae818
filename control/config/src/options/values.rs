//! Unparsed option values: the common form of the command line, the configuration file and the saved flags.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches, Parser};
use serde::{Deserialize, Serialize};

use super::{Declaration, Options, Policy};

/// Values by long option name. Paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Values(pub BTreeMap<String, Vec<String>>);

impl Values {
    /// Gives an option one value.
    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.0.insert(name.to_owned(), vec![value.to_string()]);
    }

    /// Returns the first value of an option.
    #[must_use]
    pub fn first(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.first().map(String::as_str)
    }

    /// Returns the value of an option as a path.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        self.first(name).map(PathBuf::from)
    }

    /// The options whose names pass the filter.
    pub fn filter(&self, keep: impl Fn(&str) -> bool) -> Self {
        Self(self.0.clone().into_iter().filter(|(name, _)| keep(name)).collect())
    }

    /// The known options whose policies pass the filter.
    pub fn select(&self, keep: impl Fn(Policy) -> bool) -> Self {
        self.filter(|name| super::has_policy(name, &keep))
    }

    /// These options, and those of `lower` that are not among them.
    pub fn over(&self, lower: &Self) -> Self {
        Self(lower.0.clone().into_iter().chain(self.0.clone()).collect())
    }

    /// The equivalent command-line arguments.
    pub fn arguments(&self) -> Vec<String> {
        self.0.iter().flat_map(|(name, values)| values.iter().map(move |value| format!("--{name}={value}"))).collect()
    }

    /// Parses the values. The files of cluster options are not read.
    pub fn parse(&self) -> anyhow::Result<Options> {
        Options::try_parse_from(std::iter::once("corten".to_owned()).chain(self.arguments())).map_err(|error| {
            let text = error.to_string();
            let summary: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            anyhow!("{}", summary.join(" ").trim_start_matches("error: "))
        })
    }
}

/// Resolves the value against `base` if it is a path.
pub(super) fn resolve(option: &Declaration, value: &str, base: &Path) -> std::io::Result<String> {
    if !option.is_path(value) {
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
        for option in super::all() {
            let (id, name) = (option.argument.get_id().as_str(), option.name());
            if !matches.ids().any(|given| given == id) || matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let values = matches.get_raw(id).into_iter().flatten().map(|value| {
                let text = value.to_str().ok_or_else(|| clap::Error::new(ErrorKind::InvalidUtf8))?;
                resolve(option, text, Path::new("")).map_err(|error| {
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
        command.args(super::all().map(|option| &option.argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
