//! Plans the instructions of one stage.

use corten_image::{Platform, architecture};
use serde_json::{Value, json};

use super::config::{self, Editor, strings};
use super::{Action, PlannedStep, Planner, Source, Stage, classic, copy, run};
use crate::dockerfile::{self, Command, Expander, Instruction, Variables};
use crate::platform;
use crate::remote::redact;
use crate::{Error, Location, NoCache, Result};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The state that an instruction sees.
pub(super) struct Scope<'a> {
    pub(super) expander: Expander<'a>,
    /// The `config` object of the image.
    pub(super) config: &'a Value,
    pub(super) args: &'a [String],
}

impl Scope<'_> {
    pub(super) fn setting(&self, key: &str) -> String {
        self.config[key].as_str().unwrap_or_default().to_owned()
    }

    /// Resolves a path against the working directory.
    pub(super) fn absolute(&self, path: &str) -> String {
        config::absolute(self.config, path)
    }
}

pub(super) fn plan(planner: &mut Planner<'_>, index: usize) -> Result<Stage> {
    let definition = planner.definitions[index];
    let (from, mut instructions) = (&definition[0], &definition[1..]);
    let name = planner.name(index);
    let platform = platform_of(planner, from).map_err(|error| error.at(&from.location))?;
    // A named context replaces the whole stage.
    let replacement = name.filter(|name| planner.request.contexts.contains_key(*name));
    let base = match replacement.and_then(|name| planner.named_context(name, platform.clone(), &from.location)) {
        Some(source) => {
            instructions = &[];
            source
        }
        None => base(planner, index, from, platform.clone()).map_err(|error| error.at(&from.location))?,
    };
    let mut stage = start(planner, base, from, platform).map_err(|error| error.at(&from.location))?;
    stage.ignores_cache = match &planner.request.no_cache {
        NoCache::None => false,
        NoCache::All => true,
        NoCache::Stages(names) => names.iter().any(|other| name.is_some_and(|name| name.eq_ignore_ascii_case(other))),
    };
    let triggers = strings(&stage.image["config"]["OnBuild"]);
    config::remove(&mut stage.image["config"], "OnBuild");
    let mut has_cmd = false;
    for trigger in &triggers {
        let location = Location {
            text: format!("ONBUILD {}", trigger.lines().next().unwrap_or_default()),
            ..from.location.clone()
        };
        let relocate = |error: Error| Error { location: None, ..error }.at(&location);
        for mut instruction in dockerfile::parse("ONBUILD", trigger.as_bytes()).map_err(relocate)?.instructions {
            instruction.location = Location { text: instruction.location.text, ..location.clone() };
            let mut step = step(planner, &mut stage, &instruction, &mut has_cmd).map_err(relocate)?;
            step.name.insert_str(0, "ONBUILD ");
            stage.steps.push(PlannedStep { location: location.clone(), is_trigger: true, ..step });
        }
    }
    for (index, instruction) in instructions.iter().enumerate() {
        if let Some(mut checks) = planner.checks.take() {
            checks.instruction(planner, &stage, instruction, &instructions[index + 1..]);
            planner.checks = Some(checks);
        }
        stage.has_workdir |= instruction.keyword == "WORKDIR";
        let step =
            step(planner, &mut stage, instruction, &mut has_cmd).map_err(|error| error.at(&instruction.location))?;
        stage.steps.push(step);
    }
    if planner.request.is_classic {
        classic::normalize(&mut stage.image["config"]);
    }
    let label = match name {
        Some(name) => format!("{name} "),
        None if planner.definitions.len() > 1 => format!("stage-{index} "),
        None => String::new(),
    };
    number(&mut stage.steps, &label);
    Ok(stage)
}

/// Returns the platform that a `FROM` or else the request names.
fn platform_of(planner: &Planner<'_>, from: &Instruction) -> Result<Option<Platform>> {
    let flag = planner.expander(&planner.globals).word(from.flag("platform").unwrap_or_default())?;
    Ok(platform::parse(&flag)?.or_else(|| planner.platform.clone()))
}

fn base(planner: &mut Planner<'_>, index: usize, from: &Instruction, platform: Option<Platform>) -> Result<Source> {
    let Command::From { image, .. } = &from.command else { return Ok(Source::Scratch) };
    let name = planner.expander(&planner.globals).word(image)?;
    if name.is_empty() {
        return Err(Error::invalid(format!("base name ({image}) should not be blank")));
    }
    planner.named_source(&name, index, platform, &from.location)
}

/// Returns a stage with the settings of its base and the step for its `FROM`.
fn start(planner: &mut Planner<'_>, base: Source, from: &Instruction, mut platform: Option<Platform>) -> Result<Stage> {
    planner.need(&base, String::new());
    let has_workdir = matches!(base, Source::Stage(position) if planner.plan.stages[position].has_workdir);
    let (mut variables, mut args) = (Variables::default(), Vec::new());
    let mut image = json!({"architecture": architecture(), "config": {}, "os": "linux"});
    let wanted = platform.clone().unwrap_or_else(Platform::native);
    config::set_platform(&mut image, &wanted);
    let mut name = from.arguments().to_owned();
    match &base {
        Source::Stage(position) => {
            let parent = &planner.plan.stages[*position];
            (image, variables, args) = (parent.image.clone(), parent.variables.clone(), parent.args.clone());
            platform.clone_from(&parent.platform);
        }
        Source::Image(key) => {
            key.clone_into(&mut name);
            let inherited = planner.images.get(key).unwrap_or(&Value::Null);
            config::remove(&mut image, "variant");
            for field in ["architecture", "author", "os", "variant"] {
                if inherited[field].as_str().is_some_and(|text| !text.is_empty()) {
                    image[field] = inherited[field].clone();
                }
            }
            image["config"] = config::inherit(&inherited["config"]);
            if image["architecture"] != wanted.parts()[1] {
                let message = format!("base image {key} is for {}, not for {wanted}", Platform::of_config(&image));
                if let Some(checks) = &mut planner.checks {
                    checks.report("InvalidBaseImagePlatform", &from.location, &message);
                }
                planner.plan.warnings.push((message, Some(from.location.clone())));
            }
            let count = image["config"]["Env"].as_array().map_or(0, Vec::len);
            planner.budget.charge_comparisons(count.saturating_mul(count) / 2)?;
            variables = config::environment(&image["config"]);
        }
        Source::Scratch if planner.request.is_classic => {}
        Source::Scratch | Source::Context(_) => image["config"]["WorkingDir"] = "/".into(),
    }
    if variables.get("PATH").is_none() {
        variables.set("PATH", DEFAULT_PATH);
        config::set_env(&mut image["config"], "PATH", DEFAULT_PATH);
    }
    let step = PlannedStep {
        name: format!("FROM {name}"),
        location: from.location.clone(),
        history: None,
        action: Action::From(base),
        is_trigger: false,
    };
    planner.budget.charge_copy(&image)?;
    planner
        .budget
        .charge(variables.bytes() + args.iter().map(|name| size_of::<String>() + name.len()).sum::<usize>())?;
    Ok(Stage { steps: vec![step], image, ignores_cache: false, variables, args, has_workdir, platform })
}

fn step(
    planner: &mut Planner<'_>,
    stage: &mut Stage,
    instruction: &Instruction,
    has_cmd: &mut bool,
) -> Result<PlannedStep> {
    let expander = planner.expander(&stage.variables);
    let scope = Scope { expander, config: &stage.image["config"], args: &stage.args };
    let mut name = format!("{} {}", instruction.keyword, expander.display(instruction.arguments()));
    let (action, history) = match &instruction.command {
        Command::Run(line) => {
            check_runnable(stage)?;
            if let Some(summary) = run::summary(instruction, line) {
                name = format!("{name} ({})", expander.display(&summary));
            }
            planner.budget.charge_copy(&scope.config["Shell"])?;
            planner.budget.charge_comparisons(stage.args.len() * stage.variables.count())?;
            let (run, history) = run::plan(planner, &scope, instruction, line)?;
            (Action::Run(Box::new(run)), history)
        }
        Command::Copy { sources, destination } => {
            let (copy, history) = copy::plan(planner, &scope, instruction, sources, destination)?;
            name = redact(&name);
            (Action::Copy(Box::new(copy)), history)
        }
        Command::Arg(args) => (Action::Metadata, declare(planner, stage, args)?),
        Command::Maintainer(author) => {
            stage.image["author"] = author.as_str().into();
            (Action::Metadata, format!("MAINTAINER {author}"))
        }
        command => {
            let config = &mut stage.image["config"];
            let history = Editor {
                config,
                variables: &mut stage.variables,
                escape: planner.escape,
                budget: planner.budget,
                has_cmd,
            }
            .apply(instruction)?;
            let setting = |key: &str| stage.image["config"][key].as_str().unwrap_or_default().to_owned();
            let path = setting("WorkingDir");
            let creates = matches!(command, Command::Workdir(_)) && path != "/";
            (if creates { Action::Workdir { path, user: setting("User") } } else { Action::Metadata }, history)
        }
    };
    planner.budget.charge(size_of::<PlannedStep>() + history.len())?;
    let history = match instruction.command {
        _ if planner.request.is_classic => Some(classic::history(instruction, &history)),
        // BuildKit records no history for a trigger.
        Command::Onbuild(_) => None,
        _ => Some(history),
    };
    Ok(PlannedStep { name, location: instruction.location.clone(), history, action, is_trigger: false })
}

/// Refuses a stage that was asked to be for another architecture. A foreign base image alone causes only a warning,
/// because the host may have an emulator.
fn check_runnable(stage: &Stage) -> Result<()> {
    let platform = Platform::of_config(&stage.image);
    if stage.platform.as_ref().is_none_or(platform::is_runnable) || platform::is_runnable(&platform) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "cannot run a command for {platform} on linux/{}, because emulation is not supported: \
         cross-compile in a stage with FROM --platform=$BUILDPLATFORM, or build on a {platform} machine",
        architecture()
    )))
}

/// Applies `ARG`. Returns its history entry.
fn declare(planner: &mut Planner<'_>, stage: &mut Stage, args: &[(String, Option<String>)]) -> Result<String> {
    let mut history = "ARG".to_owned();
    for (name, default) in args {
        history.extend([" ", name]);
        planner.declared.insert(name.clone());
        planner.budget.charge_comparisons(stage.args.len().max(stage.variables.count()))?;
        let mut env = stage.image["config"]["Env"].as_array().into_iter().flatten();
        // In the classic builder, `ENV` overrides even a later `ARG`.
        if planner.request.is_classic && env.any(|entry| config::assigns(entry, name)) {
            continue;
        }
        if let Some(value) = planner.arg_value(name, default.as_deref(), &stage.variables)? {
            planner.budget.charge(value.len())?;
            history.extend(["=", &value]);
            stage.variables.set(name, &value);
        }
        if !stage.args.contains(name) {
            stage.args.push(name.clone());
        }
    }
    Ok(history)
}

impl Action {
    /// The file systems that the step reads, besides its parent.
    pub(crate) fn sources(&self) -> Vec<&Source> {
        match self {
            Self::From(source) => vec![source],
            Self::Copy(copy) => vec![&copy.from],
            Self::Run(run) => run.mounts.iter().flat_map(|mount| &mount.content).map(|(source, _)| source).collect(),
            Self::Metadata | Self::Workdir { .. } => Vec::new(),
        }
    }

    /// Whether BuildKit shows and counts the step.
    pub(crate) fn is_shown(&self) -> bool {
        !matches!(self, Self::Metadata | Self::From(Source::Scratch | Source::Stage(_)))
    }
}

/// Puts `[stage 2/5]` before the names of steps.
fn number(steps: &mut [PlannedStep], label: &str) {
    let total = steps.iter().filter(|step| step.action.is_shown()).count().to_string();
    for (index, step) in steps.iter_mut().filter(|step| step.action.is_shown()).enumerate() {
        step.name = format!("[{label}{:width$}/{total}] {}", index + 1, step.name, width = total.len());
    }
}
