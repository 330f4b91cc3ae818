//! Loads an application from this machine: a Compose file or a Dockerfile, with the options of earlier deployments.

use std::path::{Component, Path, PathBuf};

use anyhow::{bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Application, hosts};
use crate::commands::convert::escape;
use crate::load::{self, DOCKERFILE, Environment, Node, Project, Variables, release_command};
use crate::names;
use crate::paths::with_slashes;
use crate::translate::routes;

/// The name under which a Dockerfile's service remembers the variables of earlier `--env-file`s.
const EARLIER_ENV_FILE: &str = "(earlier --env-file)";

/// The options of `deploy` that apply until they are given again. Paths are relative to the working directory.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(in crate::commands) struct Options {
    files: Vec<String>,
    env_files: Vec<String>,
    profiles: Vec<String>,
    project_directory: Option<String>,
    dockerfile: Option<String>,
    pub(in crate::commands) build_args: Variables,
    pub(in crate::commands) check_path: Option<String>,
    pub(in crate::commands) release_command: Option<String>,
    pub(in crate::commands) is_preview: bool,
}

impl Options {
    /// Remembers the `given` options, and returns them with the remembered ones in place of those that are missing.
    fn merge(
        &mut self,
        given: &load::Options,
        dockerfile: Option<&Path>,
        environment: &Environment,
    ) -> anyhow::Result<(load::Options, Option<PathBuf>)> {
        let directory = &environment.directory;
        let name = |path: &PathBuf| with_slashes(path.strip_prefix(directory).unwrap_or(path));
        let (mut options, mut dockerfile) = (given.clone(), dockerfile.map(Path::to_owned));
        if !given.files.is_empty() || dockerfile.is_some() || environment.variables.contains_key("COMPOSE_FILE") {
            self.files = given.files.iter().map(name).collect();
            self.dockerfile = dockerfile.as_ref().map(name);
            self.project_directory = given.project_directory.as_ref().map(name);
        } else {
            let find = |name: &String| match is_inside(name) && directory.join(name).exists() {
                true => Ok(PathBuf::from(name)),
                false => bail!(
                    "the last deployment used {name}, which is not in this directory: name the files with -f or \
                     --dockerfile, or use `corten deploy --forget-options`"
                ),
            };
            options.files = self.files.iter().map(find).collect::<anyhow::Result<_>>()?;
            dockerfile = self.dockerfile.as_ref().map(find).transpose()?;
            match &given.project_directory {
                Some(given) => self.project_directory = Some(name(given)),
                None => options.project_directory = self.project_directory.as_ref().map(find).transpose()?,
            }
        }
        if given.env_files.is_empty() {
            // The variables of a file that this machine lacks are remembered.
            let present = self.env_files.iter().filter(|name| is_inside(name) && directory.join(name).is_file());
            options.env_files = present.map(PathBuf::from).collect();
            // Without them, `.env` would take their place, and that is for development.
            options.skips_env_file = !self.env_files.is_empty();
        } else {
            self.env_files = given.env_files.iter().map(name).collect();
        }
        if given.profiles.is_empty() && !environment.variables.contains_key("COMPOSE_PROFILES") {
            options.profiles.clone_from(&self.profiles);
        }
        self.profiles.clone_from(&options.profiles);
        Ok((options, dockerfile))
    }
}

/// Whether a remembered path stays in the working directory. Anyone who may deploy can choose it, so no other is read.
fn is_inside(name: &str) -> bool {
    name != "-" && Path::new(name).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

/// The parameters for loading a project.
pub(in crate::commands) struct Request<'a> {
    pub(in crate::commands) options: &'a load::Options,
    pub(in crate::commands) environment: &'a Environment,
    /// The project's name, under which the application was found.
    pub(in crate::commands) name: &'a str,
    pub(in crate::commands) dockerfile: Option<&'a Path>,
    pub(in crate::commands) selection: &'a [String],
    pub(in crate::commands) overrides: Option<&'a str>,
}

impl Application {
    /// Loads the files with the application's variables, and remembers the options.
    pub(in crate::commands) fn read_files(&mut self, request: &Request<'_>) -> anyhow::Result<Project> {
        let (mut options, dockerfile) =
            self.settings.options.merge(request.options, request.dockerfile, request.environment)?;
        options.project_name = Some(request.name.to_owned());
        let mut environment = Environment { memory: self.settings.memory.clone(), ..request.environment.clone() };
        environment.variables.extend(self.settings.interpolated());
        if let Some(file) = &dockerfile {
            let path = environment.directory.join(file);
            ensure!(path.is_file(), "--dockerfile: {} is not a file", file.display());
            return generate(request, options, environment, &path);
        }
        let start = load::start(&options, &environment);
        let dockerfile = start.join(DOCKERFILE);
        match load::load_with(&options, &environment, request.selection, request.overrides) {
            Err(error) if load::is_no_file(&error) => {
                ensure!(dockerfile.is_file(), "{} has neither a Dockerfile nor a Compose file", start.display());
                generate(request, options, environment, &dockerfile)
            }
            Ok(project)
                if options.files.is_empty() && !project.directory.starts_with(&start) && dockerfile.is_file() =>
            {
                bail!(
                    "this directory has a Dockerfile, and {} has a Compose file: choose one with --dockerfile or -f",
                    project.directory.display()
                )
            }
            result => result,
        }
    }

    /// Applies the settings to the result of [`Self::read_files`].
    pub(in crate::commands) fn configure(&mut self, project: &mut Project) -> anyhow::Result<()> {
        self.assign_hosts(project)?;
        let (settings, options) = (&self.settings, &self.settings.options);
        if options.is_preview {
            isolate(project)?;
        }
        for name in project.order.clone() {
            project.edit_service(&name, |service| {
                let arguments = options.build_args.iter().filter(|_| service.get("build").is_some());
                for (name, value) in Vec::from_iter(arguments) {
                    service.set(&["build", "args", name], &json!(value));
                }
            });
        }
        let public = project.defined.keys().find(|name| settings.is_public(project, name)).cloned();
        if let Some((command, service)) = options.release_command.as_ref().zip(public) {
            let words = load::words(command).map_err(|message| anyhow::anyhow!("--release-command: {message}"))?;
            project.edit_service(&service, |service| service.set(&[release_command::KEY], &json!(words)));
        }
        settings.apply(project)
    }
}

/// Returns a project with one service, which has the project's name.
fn generate(
    request: &Request<'_>,
    options: load::Options,
    mut environment: Environment,
    dockerfile: &Path,
) -> anyhow::Result<Project> {
    // Which files had the variables does not matter, and they may have been anywhere.
    let earlier = std::mem::take(&mut environment.memory.env_files).into_values().flatten().collect();
    environment.memory.env_files.insert(EARLIER_ENV_FILE.to_owned(), earlier);
    let given = options.env_files.iter().map(|file| environment.directory.join(file).display().to_string());
    let service = json!({
        "build": {"context": ".", "dockerfile": dockerfile.display().to_string()},
        "restart": "always",
        "env_file": Vec::from_iter([EARLIER_ENV_FILE.to_owned()].into_iter().chain(given)),
    });
    let mut file = json!({"services": {request.name: service}, "networks": {"default": {"name": names::APPS_NETWORK}}});
    escape(&mut file);
    let options = load::Options { generated: Some(format!("{file:#}")), ..options };
    let mut project = load::load_with(&options, &environment, request.selection, request.overrides)?;
    project.sources = vec![project.relative(&dockerfile.display().to_string())];
    Ok(project)
}

/// Removes what a preview would share with other deployments of its files: host names, ports, networks and image tags.
fn isolate(project: &mut Project) -> anyhow::Result<()> {
    let original = project.clone();
    let is_shared = |volume: &Node| {
        volume.flag("external") || volume.text("driver_opts.type").is_some_and(|it| it.starts_with("nfs"))
    };
    for (name, service) in original.services() {
        for mount in service.items("volumes").iter().filter(|mount| !mount.flag("read_only")) {
            if mount.text("source").and_then(|key| original.resource("volumes", key)).is_some_and(is_shared) {
                return Err(mount.error("a preview cannot write to an external volume: replace it in an override file"));
            }
        }
        hosts::keep_default_port(project, name)?;
        for port in project.unpublish(name, |_| true) {
            eprintln!("{name}: port {port} is not published in a preview");
        }
        let builder = original
            .services()
            .find(|(other, it)| it.get("build").is_some() && original.image(other) == original.image(name));
        project.edit_service(name, |service| {
            service.set(&[routes::KEY], &Value::Null);
            if let Some((builder, _)) = builder {
                let image = format!("{}/{}-{builder}", names::PREVIEW_IMAGES, original.name);
                service.set(&["image"], &json!(image.to_lowercase()));
            }
            if service.get("build.tags").is_some() {
                service.set(&["build", "tags"], &Value::Null);
            }
        });
    }
    // Only the service of a Dockerfile has the name of its preview.
    let has_unique_names = original.services().all(|(name, _)| name == original.name);
    for (key, network) in original.root.entries("networks") {
        if network.flag("external") {
            eprintln!("warning: the preview's services have their usual names on the external network {key}");
        } else if network.text("name").is_some_and(|name| name != names::APPS_NETWORK || !has_unique_names) {
            project.root.set(&["networks", key, "name"], &Value::Null);
        }
    }
    Ok(())
}
