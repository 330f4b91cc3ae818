//! Turns a Dockerfile and a request into the steps to execute. Does no I/O.

mod checks;
mod classic;
mod config;
mod copy;
mod run;
mod stage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use checks::Checks;
pub use checks::Finding;
pub use config::apply_changes;
pub(crate) use copy::{Copy, CopySource};
use corten_image::{ImageRef, Platform};
pub(crate) use run::{Access, MountKind, Run, RunMount, Sharing};
use serde_json::Value;

use crate::dockerfile::{Budget, CheckOptions, Command, Dockerfile, Expander, Instruction, Variables};
use crate::{Error, Location, NamedContext, Output, Request, Result, platform};

const EPOCH_ARG: &str = "SOURCE_DATE_EPOCH";
/// Replaces the directive `check`.
const CHECK_ARG: &str = "BUILDKIT_DOCKERFILE_CHECK";
/// Build arguments that every `RUN` gets, in both cases, and that are not part of cache keys or history.
const PROXY_ARGS: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];
/// Longest chain of stages that depend on each other.
const MAX_STAGE_DEPTH: usize = 100;

/// The result of planning.
pub(crate) enum Planned {
    Done(Plan),
    /// Planning must be repeated with the configs of these images, by their key in [`Source::Image`].
    NeedsImages(BTreeMap<String, NeededImage>),
}

pub(crate) struct NeededImage {
    /// A normalized name or an ID.
    pub(crate) name: String,
    /// `None` unless the build or the stage names a platform.
    pub(crate) platform: Option<Platform>,
    /// The first instruction that names it.
    pub(crate) location: Location,
}

#[derive(Default)]
pub(crate) struct Plan {
    /// The stages that the target needs, each after its dependencies. The target is last.
    pub(crate) stages: Vec<Stage>,
    /// The needed paths of each local context. An empty path is the whole context.
    pub(crate) contexts: BTreeMap<String, BTreeSet<String>>,
    /// `SOURCE_DATE_EPOCH`.
    pub(crate) epoch: Option<jiff::Timestamp>,
    pub(crate) warnings: Vec<(String, Option<Location>)>,
    /// Empty unless the checks were asked for.
    pub(crate) findings: Vec<Finding>,
}

pub(crate) struct Stage {
    pub(crate) steps: Vec<PlannedStep>,
    /// The resulting image config, without layers and history.
    pub(crate) image: Value,
    pub(crate) ignores_cache: bool,
    /// The environment and the names of the `ARG`s at the end, which derived stages inherit.
    variables: Variables,
    args: Vec<String>,
    /// It or a stage that it derives from has a `WORKDIR`.
    has_workdir: bool,
    /// The platform that the build or a `FROM` names.
    platform: Option<Platform>,
}

pub(crate) struct PlannedStep {
    /// BuildKit's name for the step.
    pub(crate) name: String,
    pub(crate) location: Location,
    /// `created_by` of its history entry.
    pub(crate) history: Option<String>,
    pub(crate) action: Action,
    /// It comes from an `ONBUILD` of the base.
    pub(crate) is_trigger: bool,
}

pub(crate) enum Action {
    From(Source),
    Metadata,
    Workdir { path: String, user: String },
    Run(Box<Run>),
    Copy(Box<Copy>),
}

/// A file system that a step reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Scratch,
    /// By position in [`Plan::stages`].
    Stage(usize),
    /// By normalized name or ID, followed by a platform other than the host's, or by [`built_key`].
    Image(String),
    /// A directory of the client.
    Context(String),
}

/// The name under which the result of an earlier build is among the images.
pub(crate) fn built_key(context: &str) -> String {
    format!("context {context}")
}

/// Whether a name is an image ID, which may be abbreviated as in `docker images`.
pub(crate) fn is_image_id(name: &str) -> bool {
    name.starts_with("sha256:") || name.len() >= 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Plans a build, given the configs of the images that are known so far.
pub(crate) fn plan(
    dockerfile: &Dockerfile,
    request: &Request,
    images: &BTreeMap<String, Value>,
    budget: &Budget,
) -> Result<Planned> {
    let first = dockerfile.instructions.iter().position(is_from).unwrap_or(dockerfile.instructions.len());
    let (preamble, rest) = dockerfile.instructions.split_at(first);
    let check =
        request.build_args.get(CHECK_ARG).map_or(Ok(dockerfile.check.clone()), |text| CheckOptions::parse(text))?;
    let only_checks = request.output == Output::Findings;
    let mut planner = Planner {
        checks: (only_checks || check.is_error && !request.is_classic).then(|| Checks::new(check)),
        predefined: Variables::default(),
        request,
        budget,
        images,
        platform: platform::parse(request.platform.as_deref().unwrap_or_default())?,
        escape: dockerfile.escape,
        definitions: rest.chunk_by(|_, next| !is_from(next)).collect(),
        globals: Variables::default(),
        positions: BTreeMap::new(),
        missing: BTreeMap::new(),
        declared: BTreeSet::new(),
        plan: Plan::default(),
    };
    let target = planner.target()?;
    planner.declare_globals(preamble, target)?;
    if planner.definitions.is_empty() {
        let message = if preamble.is_empty() { "file with no instructions" } else { "no FROM instruction" };
        return Err(Error::syntax(message));
    }
    let first = if request.is_classic || only_checks && request.target.is_none() { 0 } else { target };
    let result = (first..=target).try_for_each(|index| planner.stage(index).map(drop));
    // Without an image's environment, an error may be spurious.
    if !planner.missing.is_empty() {
        return Ok(Planned::NeedsImages(planner.missing));
    }
    result?;
    if let Some(mut checks) = planner.checks.take() {
        checks.file(&planner, dockerfile)?;
        checks.findings.sort_by_key(|finding| finding.lines);
        if !only_checks && !checks.findings.is_empty() {
            let lines = checks.findings.iter().map(|it| format!("\n  line {}: {}: {}", it.lines.0, it.rule, it.detail));
            return Err(Error::invalid(format!(
                "the build checks failed (check=error=true):{}",
                String::from_iter(lines)
            )));
        }
        planner.plan.findings = checks.findings;
    }
    planner.finish(dockerfile, preamble).map(Planned::Done)
}

/// Parses and plans a Dockerfile as if its base images were empty. The entry point for fuzzing.
pub fn check_dockerfile(content: &[u8]) -> Result<()> {
    let dockerfile = crate::dockerfile::parse("Dockerfile", content)?;
    let mut images = BTreeMap::new();
    while let Planned::NeedsImages(names) = plan(&dockerfile, &Request::default(), &images, &Budget::default())? {
        images.extend(names.into_keys().map(|name| (name, Value::Null)));
    }
    Ok(())
}

fn is_from(instruction: &Instruction) -> bool {
    matches!(instruction.command, Command::From { .. })
}

struct Planner<'a> {
    request: &'a Request,
    images: &'a BTreeMap<String, Value>,
    /// The target platform, if the request names one.
    platform: Option<Platform>,
    escape: char,
    budget: &'a Budget,
    /// The instructions of each stage, starting with its `FROM`.
    definitions: Vec<&'a [Instruction]>,
    /// `TARGETARCH` and the like.
    predefined: Variables,
    globals: Variables,
    /// `None` unless the checks run.
    checks: Option<Checks>,
    /// The position in the plan of each definition that was reached; `None` while it is being planned.
    positions: BTreeMap<usize, Option<usize>>,
    missing: BTreeMap<String, NeededImage>,
    /// The names of `ARG`s in the planned stages, including those of `ONBUILD` triggers.
    declared: BTreeSet<String>,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn expander<'b>(&self, variables: &'b Variables) -> Expander<'b>
    where
        'a: 'b,
    {
        Expander { variables, escape: self.escape, budget: self.budget }
    }

    fn name(&self, index: usize) -> Option<&'a str> {
        match &self.definitions.get(index)?.first()?.command {
            Command::From { name, .. } => name.as_deref(),
            _ => None,
        }
    }

    /// Finds the last stage with a name among the first `count`.
    fn find(&self, name: &str, count: usize) -> Option<usize> {
        (0..count).rfind(|index| self.name(*index).is_some_and(|other| other.eq_ignore_ascii_case(name)))
    }

    fn target(&self) -> Result<usize> {
        let count = self.definitions.len();
        let Some(name) = self.request.target.as_deref().filter(|name| !name.is_empty()) else {
            return Ok(count.saturating_sub(1));
        };
        self.find(name, count).ok_or_else(|| {
            let names: Vec<_> = (0..count).filter_map(|index| self.name(index)).collect();
            let hint = if names.is_empty() {
                "no stage has a name".to_owned()
            } else {
                format!("stages: {}", names.join(", "))
            };
            Error::invalid(format!("target stage {name:?} could not be found ({hint})"))
        })
    }

    fn declare_globals(&mut self, preamble: &[Instruction], target: usize) -> Result<()> {
        let host = Platform::native();
        for (prefix, platform) in [("BUILD", &host), ("TARGET", self.platform.as_ref().unwrap_or(&host))] {
            let ([os, architecture, variant], text) = (platform.parts(), platform.to_string());
            for (suffix, value) in
                [("PLATFORM", &*text), ("OS", os), ("OSVERSION", ""), ("ARCH", architecture), ("VARIANT", variant)]
            {
                let name = format!("{prefix}{suffix}");
                self.globals.set(&name, self.request.build_args.get(&name).map_or(value, String::as_str));
            }
        }
        self.globals.set("TARGETSTAGE", self.name(target).unwrap_or("default"));
        self.predefined = self.globals.clone();
        for instruction in preamble {
            let Command::Arg(args) = &instruction.command else {
                let message = "no build stage in current context: only ARG can come before the first FROM";
                return Err(Error::syntax(message).at(&instruction.location));
            };
            for (name, default) in args {
                let value = self.arg_value(name, default.as_deref(), &self.globals);
                if let Some(value) = value.map_err(|error| error.at(&instruction.location))? {
                    self.globals.set(name, &value);
                }
            }
        }
        Ok(())
    }

    /// The value of `ARG name[=default]`: the build argument, the default, or the global value.
    fn arg_value(&self, name: &str, default: Option<&str>, variables: &Variables) -> Result<Option<String>> {
        self.budget.charge_comparisons(self.globals.count())?;
        Ok(match (self.request.build_args.get(name), default) {
            (Some(value), _) => Some(value.clone()),
            (None, Some(default)) => Some(self.expander(variables).word(default)?),
            (None, None) => self.globals.get(name).map(str::to_owned),
        })
    }

    /// Plans a stage, unless that was done. Returns its position in the plan.
    fn stage(&mut self, index: usize) -> Result<usize> {
        match self.positions.get(&index) {
            Some(Some(position)) => return Ok(*position),
            Some(None) => {
                let name = self.name(index).map_or_else(|| format!("stage-{index}"), str::to_owned);
                return Err(Error::invalid(format!("circular dependency detected on stage: {name}")));
            }
            None if self.positions.len() - self.plan.stages.len() >= MAX_STAGE_DEPTH => {
                return Err(Error::invalid(format!(
                    "more than {MAX_STAGE_DEPTH} stages depend on each other in a chain"
                )));
            }
            None => self.positions.insert(index, None),
        };
        let stage = stage::plan(self, index)?;
        self.positions.insert(index, Some(self.plan.stages.len()));
        self.plan.stages.push(stage);
        Ok(self.plan.stages.len() - 1)
    }

    /// Resolves the name in `--from` or in a mount.
    fn source(&mut self, name: &str, location: &Location) -> Result<Source> {
        // The classic builder knows only the stages that it has finished.
        let count = if self.request.is_classic { self.plan.stages.len() } else { self.definitions.len() };
        match name.parse::<usize>() {
            Ok(index) if index < count => self.stage(index).map(Source::Stage),
            Ok(index) if self.request.is_classic => {
                let stage = if index == count { "current" } else { "a later" };
                Err(Error::invalid(format!("invalid from flag value {name}: refers to {stage} build stage")))
            }
            Ok(_) => Err(Error::invalid(format!("invalid stage index {name}: the last stage is {}", count - 1))),
            Err(_) if name.contains('$') => Err(Error::invalid(
                "variable expansion is not supported for --from, define a new stage with FROM using ARG from global \
                 scope as a workaround",
            )),
            Err(_) => self.named_source(name, count, self.platform.clone(), location),
        }
    }

    /// Resolves a name to a named context, one of the first `count` stages, or an image.
    fn named_source(
        &mut self,
        name: &str,
        count: usize,
        platform: Option<Platform>,
        location: &Location,
    ) -> Result<Source> {
        if let Some(index) = self.find(name, count).filter(|_| !self.request.contexts.contains_key(name)) {
            return self.stage(index).map(Source::Stage);
        }
        if let Some(source) = self.named_context(name, platform.clone(), location) {
            return Ok(source);
        }
        match name {
            "scratch" => Ok(Source::Scratch),
            _ if is_image_id(name) => Ok(self.image(name.to_owned(), None, location)),
            _ => match name.parse::<ImageRef>() {
                Ok(image) => Ok(self.image(image.to_string(), platform, location)),
                Err(error) => Err(Error::invalid(format!("failed to parse stage name {name:?}: {error}"))),
            },
        }
    }

    fn named_context(&mut self, name: &str, platform: Option<Platform>, location: &Location) -> Option<Source> {
        let (contexts, image) = (&self.request.contexts, name.parse::<ImageRef>().ok());
        let by_image = || contexts.iter().find(|(key, _)| image.is_some() && key.parse().ok() == image);
        let (key, context) = contexts.get_key_value(name).or_else(by_image)?;
        Some(match context {
            NamedContext::Local(name) => Source::Context(name.clone()),
            NamedContext::Image(image) => self.image(image.to_string(), platform, location),
            NamedContext::Built(_) => self.image(built_key(key), None, location),
        })
    }

    fn image(&mut self, name: String, platform: Option<Platform>, location: &Location) -> Source {
        let key = match platform.as_ref().filter(|platform| **platform != Platform::native()) {
            Some(platform) => format!("{name} for {platform}"),
            None => name.clone(),
        };
        if !self.images.contains_key(&key) {
            self.missing.entry(key.clone()).or_insert_with(|| NeededImage {
                name,
                platform,
                location: location.clone(),
            });
        }
        Source::Image(key)
    }

    /// Records that a step reads a path of a source.
    fn need(&mut self, source: &Source, path: String) {
        if let Source::Context(name) = source {
            self.plan.contexts.entry(name.clone()).or_default().insert(path);
        }
    }

    fn finish(mut self, dockerfile: &Dockerfile, preamble: &[Instruction]) -> Result<Plan> {
        let args = &self.request.build_args;
        let epoch = args.get(EPOCH_ARG).map(String::as_str).or(self.globals.get(EPOCH_ARG));
        if let Some(text) = epoch.filter(|text| !text.is_empty()) {
            let time = text
                .parse()
                .ok()
                .filter(|seconds| *seconds >= 0)
                .and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
            let invalid =
                || Error::invalid(format!("invalid {EPOCH_ARG}: {text:?} is not a number of seconds since 1970"));
            self.plan.epoch = Some(time.ok_or_else(invalid)?);
        }
        for instruction in &dockerfile.instructions {
            if let Command::Arg(args) = &instruction.command {
                self.declared.extend(args.iter().map(|(name, _)| name.clone()));
            }
        }
        let is_builtin = |name: &str| {
            name == EPOCH_ARG || name.starts_with("BUILDKIT_") || PROXY_ARGS.contains(&&*name.to_ascii_uppercase())
        };
        let is_used = |name: &str| self.declared.contains(name) || self.globals.get(name).is_some() || is_builtin(name);
        let unused: Vec<&str> = args.keys().map(String::as_str).filter(|name| !is_used(name)).collect();
        if !unused.is_empty() {
            self.plan.warnings.push((format!("One or more build-args [{}] were not consumed", unused.join(" ")), None));
        }
        if let Some(first) = self.plan.stages.first_mut() {
            let step = |instruction: &Instruction| PlannedStep {
                name: instruction.location.text.clone(),
                location: instruction.location.clone(),
                history: None,
                action: Action::Metadata,
                is_trigger: false,
            };
            first.steps.splice(..0, preamble.iter().map(step));
        }
        if let Some(target) = self.plan.stages.last_mut() {
            if let Some(platform) = &self.platform {
                config::set_platform(&mut target.image, platform);
            }
            for (name, value) in &self.request.labels {
                target.image["config"]["Labels"][name] = value.as_str().into();
            }
            if self.request.is_classic {
                target.steps.extend(self.request.labels.iter().map(classic::label));
            }
        }
        Ok(self.plan)
    }
}
