//! Build checks: mistakes in a Dockerfile that do not stop its build.
//!
//! The rules have the names in <https://docs.docker.com/reference/build-checks/>, by which `# check=skip=` selects them.

use corten_image::{ImageRef, Platform};

use super::{Planner, Stage};
use crate::dockerfile::{CheckOptions, Command, CommandLine, Dockerfile, Instruction, Variables};
use crate::{Location, Result};

const MAX_FINDINGS: usize = 1000;
/// Words of a variable's name that suggest a secret, unless another word is `public`.
const SECRET_WORDS: [&str; 10] =
    ["apikey", "auth", "credential", "credentials", "key", "passwd", "password", "pword", "secret", "token"];

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The rule's name.
    pub rule: &'static str,
    /// Description of the problem and its fix.
    pub detail: String,
    /// The first and the last line.
    pub lines: (usize, usize),
}

/// Collects the findings of the rules that are not skipped.
pub(super) struct Checks {
    options: CheckOptions,
    pub(super) findings: Vec<Finding>,
}

impl Checks {
    pub(super) fn new(options: CheckOptions) -> Self {
        Self { options, findings: Vec::new() }
    }

    pub(super) fn report(&mut self, rule: &'static str, at: &Location, detail: impl std::fmt::Display) {
        let is_skipped = self.options.skip.iter().any(|name| name == rule || name == "all");
        if !is_skipped && self.findings.len() < MAX_FINDINGS {
            let detail = format!("{:.300}", detail.to_string());
            self.findings.push(Finding { rule, detail, lines: (at.line, at.end_line) });
        }
    }

    /// Applies the rules that concern the whole file, including the stages that are not built.
    pub(super) fn file(&mut self, planner: &Planner<'_>, dockerfile: &Dockerfile) -> Result<()> {
        for &line in &dockerfile.empty_continuations {
            let at = Location { line, end_line: line, ..Location::default() };
            self.report("NoEmptyContinuation", &at, "The instruction continues after an empty line; remove that line");
        }
        self.casing(&dockerfile.instructions);
        let mut defaults = planner.predefined.clone();
        let (mut declared, mut names) = (Vec::new(), Vec::new());
        let mut is_global = true;
        for instruction in &dockerfile.instructions {
            let at = &instruction.location;
            match &instruction.command {
                Command::Maintainer(_) => self.report(
                    "MaintainerDeprecated",
                    at,
                    "MAINTAINER is deprecated; use LABEL org.opencontainers.image.authors=NAME",
                ),
                Command::Arg(args) if is_global => {
                    for (name, default) in args {
                        declared.push(name.as_str());
                        if let Some(Ok(value)) = default.as_ref().map(|text| planner.expander(&defaults).word(text)) {
                            defaults.set(name, &value);
                        }
                    }
                }
                Command::From { image, name } => {
                    is_global = false;
                    self.stage_name(instruction, name.as_deref(), &names);
                    self.base(planner, instruction, image, &defaults, &declared)?;
                    names.extend(name.as_deref());
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn casing(&mut self, instructions: &[Instruction]) {
        let count = |has_case: fn(&str) -> bool| instructions.iter().filter(|it| has_case(word(it, 0))).count();
        let (name, has_case): (_, fn(&str) -> bool) =
            if count(is_lower) > count(is_upper) { ("lower", is_lower) } else { ("upper", is_upper) };
        for instruction in instructions.iter().filter(|instruction| !has_case(word(instruction, 0))) {
            let detail = format!("Write {:?} in {name} case, like most instructions", word(instruction, 0));
            self.report("ConsistentInstructionCasing", &instruction.location, detail);
        }
    }

    fn stage_name(&mut self, from: &Instruction, name: Option<&str>, earlier: &[&str]) {
        let (Some(name), at) = (name, &from.location) else { return };
        let mut words = at.text.split_whitespace().rev();
        let written = words.next().unwrap_or_default();
        let (keyword, as_keyword) = (word(from, 0), words.next().unwrap_or_default());
        if written != name {
            self.report("StageNameCasing", at, format!("Write the stage name {written:?} in lower case"));
        }
        if is_upper(keyword) && !is_upper(as_keyword) || is_lower(keyword) && !is_lower(as_keyword) {
            self.report("FromAsCasing", at, format!("Write {keyword:?} and {as_keyword:?} in the same case"));
        }
        if earlier.contains(&name) {
            self.report("DuplicateStageName", at, format!("An earlier stage is also named {name:?}; rename one"));
        }
        if ["context", "scratch"].contains(&name) {
            self.report("ReservedStageName", at, format!("The name {name:?} is reserved; rename the stage"));
        }
    }

    /// `defaults` has the global variables as they are without build arguments.
    fn base(
        &mut self,
        planner: &Planner<'_>,
        from: &Instruction,
        image: &str,
        defaults: &Variables,
        declared: &[&str],
    ) -> Result<()> {
        let (at, flag) = (&from.location, from.flag("platform").unwrap_or_default());
        let expander = planner.expander(defaults);
        let mut undeclared = [expander.unset(image), expander.unset(flag)].concat();
        planner.budget.charge_comparisons(undeclared.len() * declared.len())?;
        undeclared.retain(|name| !declared.contains(&name.as_str()));
        for name in &undeclared {
            self.report("UndefinedArgInFrom", at, format!("Declare {name} with an ARG before the first FROM"));
        }
        // Stage names are valid image names in lower case.
        let is_valid = |name: String| name.to_ascii_lowercase().parse::<ImageRef>().is_ok();
        if image.contains('$') && undeclared.is_empty() && !expander.word(image).is_ok_and(is_valid) {
            let detail = format!("Without build arguments, {image} is not an image name; give its ARGs defaults");
            self.report("InvalidDefaultArgInFrom", at, detail);
        }
        if ["$TARGETPLATFORM", "${TARGETPLATFORM}"].contains(&flag) {
            self.report("RedundantTargetPlatform", at, format!("--platform={flag} is the default; remove it"));
        }
        let Command::From { name, .. } = &from.command else { return Ok(()) };
        // A stage that is named after its platform is meant for only that one.
        let is_named_after = |platform: &Platform| {
            platform.parts()[..2].iter().any(|part| name.as_ref().is_some_and(|name| name.contains(part)))
        };
        if flag.parse().is_ok_and(|platform| !is_named_after(&platform)) {
            let detail = format!("--platform={flag} overrides the platform of every build; use a variable");
            self.report("FromPlatformFlagConstDisallowed", at, detail);
        }
        Ok(())
    }

    /// Applies the rules for an instruction of a planned stage, which has not been applied to `stage` yet. `later` has
    /// the instructions after it.
    pub(super) fn instruction(
        &mut self,
        planner: &Planner<'_>,
        stage: &Stage,
        instruction: &Instruction,
        later: &[Instruction],
    ) {
        let (at, keyword, expander) = (&instruction.location, instruction.keyword, planner.expander(&stage.variables));
        let is_single = ["CMD", "ENTRYPOINT", "HEALTHCHECK"].contains(&keyword);
        if is_single && later.iter().any(|other| other.keyword == keyword) {
            let detail = format!("A later {keyword} of the stage replaces this one; remove it");
            self.report("MultipleInstructionsDisallowed", at, detail);
        }
        if !is_single && !["RUN", "SHELL", "ONBUILD", "MAINTAINER"].contains(&keyword) {
            let mut unset = expander.unset(instruction.arguments());
            if let Command::Arg(args) = &instruction.command {
                unset.retain(|name| args.iter().all(|(declared, _)| declared != name));
            }
            for name in unset.iter().filter(|name| !stage.args.contains(name)) {
                self.report("UndefinedVar", at, format!("${name} is not defined; declare it with ARG or ENV"));
            }
        }
        if is_legacy_pair(instruction) {
            self.report(
                "LegacyKeyValueFormat",
                at,
                format!("Write {keyword} KEY=VALUE instead of {keyword} KEY VALUE"),
            );
        }
        match &instruction.command {
            Command::Cmd(CommandLine::Shell(_)) | Command::Entrypoint(CommandLine::Shell(_))
                if stage.image["config"]["Shell"].is_null() =>
            {
                let detail = format!("The shell does not pass signals on; write {keyword} as a JSON array");
                self.report("JSONArgsRecommended", at, detail);
            }
            Command::Workdir(path)
                if !stage.has_workdir && expander.word(path).is_ok_and(|path| !path.starts_with('/')) =>
            {
                let detail = format!("{path:?} depends on the working directory of the base image; make it absolute");
                self.report("WorkdirRelativePath", at, detail);
            }
            Command::Env(pairs) => pairs.iter().for_each(|(name, _)| self.variable_name(instruction, name)),
            Command::Arg(args) => args.iter().for_each(|(name, _)| self.variable_name(instruction, name)),
            Command::Expose(specs) => {
                let specs = Vec::from_iter(specs.iter().filter_map(|spec| expander.word(spec).ok()));
                specs.iter().flat_map(|specs| specs.split_whitespace()).for_each(|spec| self.port(spec, at));
            }
            _ => {}
        }
    }

    fn variable_name(&mut self, instruction: &Instruction, name: &str) {
        let lowercase = name.to_ascii_lowercase();
        let has_word = |words: &[&str]| lowercase.split('_').any(|word| words.contains(&word));
        if has_word(&SECRET_WORDS) && !has_word(&["public"]) {
            let detail = format!("The value of {name} stays in the image; use RUN --mount=type=secret");
            self.report("SecretsUsedInArgOrEnv", &instruction.location, detail);
        }
    }

    fn port(&mut self, spec: &str, at: &Location) {
        if spec.contains(':') {
            self.report("ExposeInvalidFormat", at, format!("EXPOSE ignores the host's side of {spec}; remove that"));
        }
        if spec.split_once('/').is_some_and(|(_, protocol)| !is_lower(protocol)) {
            self.report("ExposeProtoCasing", at, format!("Write the protocol of {spec} in lower case"));
        }
    }
}

/// Whether it is `ENV` or `LABEL` in the form `KEY VALUE`.
fn is_legacy_pair(instruction: &Instruction) -> bool {
    let first = word(instruction, 1);
    // A quoted key may have spaces.
    matches!(&instruction.command, Command::Env(pairs) | Command::Label(pairs)
        if !first.contains('=') && matches!(&pairs[..], [(key, _)] if key == first))
}

/// Returns a word of an instruction as it is written. The first is the keyword.
fn word(instruction: &Instruction, index: usize) -> &str {
    instruction.location.text.split_whitespace().nth(index).unwrap_or_default()
}

fn is_upper(word: &str) -> bool {
    !word.contains(char::is_lowercase)
}

fn is_lower(word: &str) -> bool {
    !word.contains(char::is_uppercase)
}
