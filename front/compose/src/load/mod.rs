//! Finds and reads the files of a project. The reference for the result is `docker compose config`.
//!
//! Each file goes through `yaml`, `interpolate`, `normalize` and `validate`; `files` and `merge` combine them; `project`
//! selects the services. `memory` and `model` are what the cluster keeps of an application's files.

mod budget;
pub(crate) mod check;
mod dotenv;
mod edit;
mod files;
mod interpolate;
mod keys;
mod memory;
mod merge;
mod model;
mod node;
mod normalize;
mod project;
mod references;
pub(crate) mod release_command;
mod short_syntax;
#[cfg(test)]
pub(crate) mod tests;
mod units;
mod validate;
mod yaml;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::ensure;

use budget::Budget;
pub(crate) use budget::MAP_BYTES;
pub(crate) use interpolate::Variables;
pub(crate) use memory::Memory;
pub(crate) use model::Model;
pub(crate) use node::Node;
use node::Source;
pub(crate) use project::Project;
pub(crate) use references::{IS_VOLUME, MOUNT_OWNER, network_owner, volume_sources};
pub(crate) use short_syntax::{MAX_RANGE, port_range};
pub(crate) use units::{bytes as parse_bytes, words};

pub(crate) const DOCKERFILE: &str = "Dockerfile";
/// The name of the override file that has the options of a one-off container.
const OVERRIDES: &str = "<options>";
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_NAMES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// The options that select a project.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Options {
    /// Compose file, or - for standard input; repeat to merge files [default: compose.yaml and its override file]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Project name [default: `name` in the file, or the name of the project directory]
    #[arg(short = 'p', long, value_name = "NAME")]
    pub(crate) project_name: Option<String>,
    /// Namespace, which projects can share [default: the project's name; that of the context if you may not use that]
    #[arg(short = 'n', long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// The text of a Compose file that takes the place of the files.
    #[arg(skip)]
    pub(crate) generated: Option<String>,
    /// The default `.env` is not read.
    #[arg(skip)]
    pub(crate) skips_env_file: bool,
    /// Enable the services of a profile; repeatable
    #[arg(long = "profile", value_name = "NAME", global = true)]
    pub(crate) profiles: Vec<String>,
    /// File with variables for interpolation; repeatable [default: .env in the project directory]
    #[arg(long = "env-file", value_name = "FILE", global = true)]
    pub(crate) env_files: Vec<PathBuf>,
    /// Base directory of relative paths [default: the directory of the first file]
    #[arg(long, value_name = "DIR", global = true)]
    pub(crate) project_directory: Option<PathBuf>,
}

/// The working directory and the variables of the process.
#[derive(Clone, Default)]
pub(crate) struct Environment {
    pub(crate) directory: PathBuf,
    pub(crate) variables: Variables,
    /// The values for the variables and files that this machine lacks.
    pub(crate) memory: Memory,
}

/// A project whose files have been found but not yet interpolated.
struct Inputs {
    name: String,
    directory: PathBuf,
    sources: Vec<Arc<Source>>,
    variables: Variables,
}

/// No Compose file is in this directory or above.
#[derive(Debug, thiserror::Error)]
#[error("no configuration file provided: no compose.yaml in {} or above; name one with -f", .0.display())]
struct NoFile(PathBuf);

/// Loads a project with the services in `selection`, or all of the enabled profiles if it is empty.
pub(crate) fn load(options: &Options, environment: &Environment, selection: &[String]) -> anyhow::Result<Project> {
    load_with(options, environment, selection, None)
}

/// Like [`load`], with a last override file for the selected services.
pub(crate) fn load_with(
    options: &Options,
    environment: &Environment,
    selection: &[String],
    overrides: Option<&str>,
) -> anyhow::Result<Project> {
    let mut loader = files::Loader::default();
    let Inputs { name, directory, mut sources, mut variables } = inputs(options, environment, &mut loader.warnings)?;
    let names = Vec::from_iter(sources.iter().map(|source| source.name.clone()));
    let mut absent = environment.memory.variables.clone();
    absent.retain(|name, _| !variables.contains_key(name));
    variables.extend(absent.clone());
    if let Some(text) = overrides {
        let root = files::Loader::default().project(&sources, &directory, &variables)?;
        for service in selection {
            ensure!(root.get("services").and_then(|all| all.child(service)).is_some(), "no such service: {service}");
        }
        sources.iter().for_each(|source| source.budget.reset());
        sources.push(Source::read(OVERRIDES, text.as_bytes(), &Budget::default())?);
    }
    let root = loader.project(&sources, &directory, &variables)?;
    let mut profiles = options.profiles.clone();
    if profiles.is_empty() {
        profiles.extend(
            setting(&variables, "COMPOSE_PROFILES")
                .into_iter()
                .flat_map(|list| list.split(','))
                .map(|name| name.trim().to_owned()),
        );
    }
    let mut project = Project::new(name, directory, root, variables, environment.memory.clone());
    project.sources = names.iter().map(|name| project.relative(name)).collect();
    (project.profiles, project.absent) = (profiles, absent.into_keys().collect());
    (project.warnings, project.uses) = (loader.warnings, loader.uses);
    project.select(selection)
}

/// Returns the project's name. No file is needed if an option or a variable gives it.
pub(crate) fn project_name(options: &Options, environment: &Environment) -> anyhow::Result<String> {
    match options.project_name.as_deref().or(setting(&environment.variables, "COMPOSE_PROJECT_NAME")) {
        Some(name) => checked_name(name),
        None => match inputs(options, environment, &mut Vec::new()) {
            // `deploy` runs it as a project.
            Err(error) if error.is::<NoFile>() && start(options, environment).join(DOCKERFILE).is_file() => {
                directory_name(options, environment)
            }
            result => Ok(result?.name),
        },
    }
}

/// Returns the project's name as if there were no Compose file.
pub(crate) fn directory_name(options: &Options, environment: &Environment) -> anyhow::Result<String> {
    project_name(&Options { generated: Some("{}".to_owned()), ..options.clone() }, environment)
}

/// Whether loading has failed because there is no Compose file.
pub(crate) fn is_no_file(error: &anyhow::Error) -> bool {
    error.is::<NoFile>()
}

/// Returns the directory in which the search for the files starts.
pub(crate) fn start(options: &Options, environment: &Environment) -> PathBuf {
    normalize::absolute(&environment.directory, options.project_directory.as_deref().unwrap_or(Path::new("")))
}

/// Returns the definitions of the project's external volumes; none if there is no file.
pub(crate) fn external_volumes(options: &Options, environment: &Environment) -> anyhow::Result<Vec<(String, Node)>> {
    let Inputs { directory, sources, variables, .. } = match inputs(options, environment, &mut Vec::new()) {
        Err(error) if error.is::<NoFile>() => return Ok(Vec::new()),
        result => result?,
    };
    let root = files::Loader::default().project(&sources, &directory, &variables)?;
    let external = root.entries("volumes").into_iter().filter(|(_, volume)| volume.flag("external"));
    Ok(external.map(|(key, volume)| (key.to_owned(), volume.clone())).collect())
}

/// Reads a file in the format of `.env`, or standard input for `-`. References to other variables see only the file's.
pub(crate) fn read_variables(file: &Path, warnings: &mut Vec<String>) -> anyhow::Result<Variables> {
    let budget = Budget::default();
    let source = if file.as_os_str() == "-" { Source::stdin(&budget)? } else { Source::open(file, &budget)? };
    let mut found = Variables::new();
    dotenv::parse(&source, &Variables::new(), &mut found, warnings).map(|()| found)
}

fn inputs(options: &Options, environment: &Environment, warnings: &mut Vec<String>) -> anyhow::Result<Inputs> {
    let budget = Budget::default();
    let absolute = |path: &Path| normalize::absolute(&environment.directory, path);
    let explicit_directory = options.project_directory.as_deref().map(absolute);
    let start = start(options, environment);
    let mut files = options.files.clone();
    let mut variables = environment.variables.clone();
    let mut env_files: Vec<PathBuf> = options.env_files.iter().map(|file| absolute(file)).collect();
    if env_files.is_empty() {
        env_files.extend(
            setting(&variables, "COMPOSE_ENV_FILES")
                .into_iter()
                .flat_map(|list| list.split(','))
                .map(|file| absolute(Path::new(file))),
        );
    }
    let uses_default =
        env_files.is_empty() && !options.skips_env_file && !is_enabled(&variables, "COMPOSE_DISABLE_ENV_FILE");
    let default_file =
        |directory: &Path| Vec::from_iter(Some(directory.join(".env")).filter(|file| uses_default && file.is_file()));
    add_variables(&env_files, &mut variables, &budget, warnings)?;
    if files.is_empty() {
        // This file may name the Compose files.
        add_variables(&default_file(&start), &mut variables, &budget, warnings)?;
        let separator = setting(&variables, "COMPOSE_PATH_SEPARATOR").unwrap_or(crate::paths::LIST_SEPARATOR);
        files = match setting(&variables, "COMPOSE_FILE") {
            _ if options.generated.is_some() => Vec::new(),
            Some(list) => list.split(separator).map(PathBuf::from).collect(),
            None => default_files(&start)?,
        };
    }
    let is_stdin = |file: &PathBuf| file.as_os_str() == "-";
    let first = files.iter().find(|file| !is_stdin(file)).map(|file| files::parent(&absolute(file)).to_owned());
    let directory = explicit_directory.or(first).unwrap_or_else(|| start.clone());
    if directory != start || !options.files.is_empty() {
        add_variables(&default_file(&directory), &mut variables, &budget, warnings)?;
    }
    let read =
        |file: &PathBuf| if is_stdin(file) { Source::stdin(&budget) } else { Source::open(&absolute(file), &budget) };
    let generated = options.generated.iter().map(|text| Source::read("<command line>", text.as_bytes(), &budget));
    let sources = files.iter().map(read).chain(generated).collect::<anyhow::Result<Vec<_>>>()?;
    let name = match options.project_name.as_deref().or(setting(&variables, "COMPOSE_PROJECT_NAME")) {
        Some(name) => checked_name(name)?,
        None => default_name(&sources, &directory, &variables)?,
    };
    variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
    // The files may have been parsed for the name, and are parsed again.
    budget.reset();
    Ok(Inputs { name, directory, sources, variables })
}

/// Adds the variables of `files` that are not set yet.
fn add_variables(
    files: &[PathBuf],
    variables: &mut Variables,
    budget: &Budget,
    warnings: &mut Vec<String>,
) -> anyhow::Result<()> {
    let mut found = Variables::new();
    for file in files {
        dotenv::parse(&Source::open(file, budget)?, variables, &mut found, warnings)?;
    }
    found.append(variables);
    *variables = found;
    Ok(())
}

/// Finds the Compose file in `start` or above, and its override file.
fn default_files(start: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let find =
        |directory: &Path, names: [&str; 4]| names.iter().map(|name| directory.join(name)).find(|file| file.exists());
    let file = start.ancestors().find_map(|directory| find(directory, FILE_NAMES));
    let file = file.ok_or_else(|| NoFile(start.to_owned()))?;
    let override_file = find(files::parent(&file), OVERRIDE_NAMES);
    Ok([file].into_iter().chain(override_file).collect())
}

fn default_name(sources: &[Arc<Source>], directory: &Path, variables: &Variables) -> anyhow::Result<String> {
    let mut name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for source in sources {
        for mut node in yaml::parse(source)?.into_iter().filter_map(|mut document| document.remove("name")) {
            interpolate::tree(&mut node, variables, &mut Vec::new())?;
            name = node.text("").filter(|text| !text.is_empty()).map_or(name, str::to_owned);
        }
    }
    let normalized = normalize_name(&name);
    ensure!(!normalized.is_empty(), "cannot derive a project name from `{name}`: set one with -p");
    Ok(normalized)
}

fn checked_name(name: &str) -> anyhow::Result<String> {
    ensure!(
        !name.is_empty() && normalize_name(name) == name,
        "invalid project name `{name}`: use lower-case letters, digits, `-` and `_`, and start with a letter or digit"
    );
    Ok(name.to_owned())
}

fn normalize_name(name: &str) -> String {
    let kept = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_', "");
    kept.trim_start_matches(['-', '_']).to_owned()
}

fn setting<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
}

/// Returns whether a boolean `COMPOSE_*` variable is true.
pub(crate) fn is_enabled(variables: &Variables, name: &str) -> bool {
    setting(variables, name).is_some_and(|value| value == "1" || units::boolean(value) == Some(true))
}
