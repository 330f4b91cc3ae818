//! Compilation and evaluation of validation rules (`x-kubernetes-validations`).

use std::cell::OnceCell;
use std::sync::OnceLock;

use corten_api::field::{FieldError, FieldErrors, Problem};
use corten_cel::{Bindings, Budget, CompileError, Environment, EvalError, Program, SchemaType, Type};
use serde_json::Value;

use super::lists::{OldItems, is_unchanged};
use super::node::Node;
use super::{MAX_ERRORS, Path, field_path};

/// The longest result of a `messageExpression`, in bytes.
const MAX_MESSAGE_BYTES: usize = 5 << 10;

/// The rules of one schema node.
pub(super) struct Rules {
    pub(super) sources: Box<[Rule]>,
    compiled: OnceLock<Option<Compiled>>,
}

pub(super) struct Rule {
    pub(super) rule: Box<str>,
    pub(super) message: Box<str>,
    pub(super) message_expression: Box<str>,
    pub(super) reason: Option<Box<str>>,
    pub(super) field_path: Box<str>,
    pub(super) optional_old_self: Option<bool>,
}

pub(super) struct Compiled {
    /// The type of `self`. Descendants take theirs from it.
    pub(super) ty: SchemaType,
    pub(super) programs: Box<[Programs]>,
}

/// The compiled expressions of one rule.
pub(super) struct Programs {
    pub(super) rule: Result<Program, String>,
    pub(super) message: Option<Result<Program, String>>,
    pub(super) uses_old_self: bool,
}

impl Rules {
    pub(super) fn new(rules: &[Value]) -> Self {
        let read = |rule: &Value| {
            let text = |name: &str| rule[name].as_str().unwrap_or_default().into();
            Rule {
                rule: text("rule"),
                message: text("message"),
                message_expression: text("messageExpression"),
                reason: rule["reason"].as_str().map(Box::from),
                field_path: text("fieldPath"),
                optional_old_self: rule["optionalOldSelf"].as_bool(),
            }
        };
        Self { sources: rules.iter().map(read).collect(), compiled: OnceLock::new() }
    }

    /// Compiles the rules once. `known` is the node's type, if an ancestor has it. Returns `None` if the node has no
    /// CEL type.
    pub(super) fn compiled(&self, node: &Node, known: Option<&SchemaType>) -> Option<&Compiled> {
        let compile = || {
            let ty = known.cloned().or_else(|| SchemaType::from_schema(&node.type_schema(), node.is_resource()))?;
            Some(Compiled { programs: self.sources.iter().map(|rule| rule.compile(&ty)).collect(), ty })
        };
        self.compiled.get_or_init(compile).as_ref()
    }
}

impl Rule {
    fn compile(&self, ty: &SchemaType) -> Programs {
        let environment = Environment::new().variable("self", ty);
        let environment = match self.optional_old_self {
            Some(true) => environment.optional_variable("oldSelf", ty),
            _ => environment.variable("oldSelf", ty),
        };
        let compile = |source: &str, subject: &str, expected: Type, wrong_type: &str| match environment.compile(source)
        {
            Ok(program) if *program.output_type() == expected => Ok(program),
            Ok(_) => Err(wrong_type.to_owned()),
            Err(CompileError::Invalid(why)) => Err(format!("{subject}compilation failed: {why}")),
            Err(CompileError::Instantiation(why)) => Err(format!("{subject}program instantiation failed: {why}")),
        };
        let rule = compile(&self.rule, "", Type::Bool, "cel expression must evaluate to a bool");
        let message = (rule.is_ok() && !self.message_expression.is_empty()).then(|| {
            let wrong_type = "messageExpression must evaluate to a string";
            compile(&self.message_expression, "messageExpression ", Type::String, wrong_type)
        });
        Programs { uses_old_self: rule.as_ref().is_ok_and(|rule| rule.uses("oldSelf")), rule, message }
    }

    /// Returns how evaluation errors refer to the rule.
    fn label(&self) -> &str {
        if self.message.is_empty() { self.rule.trim() } else { self.message.trim() }
    }

    fn default_message(&self) -> String {
        if self.message.is_empty() { format!("failed rule: {}", self.label()) } else { self.label().to_owned() }
    }
}

/// The nearest enclosing value that has an old counterpart. Failures below it are ratcheted if it is unchanged.
struct Correlation<'a> {
    node: &'a Node,
    new: &'a Value,
    old: &'a Value,
    is_unchanged: OnceCell<bool>,
}

/// A value with its schema and its place in the object.
#[derive(Clone, Copy)]
struct Subject<'a> {
    node: &'a Node,
    ty: Option<&'a SchemaType>,
    new: &'a Value,
    old: Option<&'a Value>,
    path: Path<'a>,
    correlation: Option<&'a Correlation<'a>>,
}

/// No further rules are run.
struct Stop;

/// An evaluation of rules that share one cost budget.
pub(super) struct Evaluation<'a> {
    errs: &'a mut FieldErrors,
    /// Receives ratcheted failures; `None` disables ratcheting.
    warnings: Option<&'a mut Vec<String>>,
    pub(super) budget: Budget,
}

impl<'e> Evaluation<'e> {
    pub(super) fn new(errs: &'e mut FieldErrors, warnings: Option<&'e mut Vec<String>>) -> Self {
        Self { errs, warnings, budget: Budget::default() }
    }

    pub(super) fn run(&mut self, node: &Node, new: &Value, old: Option<&Value>, path: &Path<'_>) {
        // Whatever stopped the evaluation has been reported.
        let _ = self.walk(Subject { node, ty: None, new, old, path: *path, correlation: None });
    }

    fn walk(&mut self, subject: Subject<'_>) -> Result<(), Stop> {
        let Subject { node, new, .. } = subject;
        if !node.contains.rules || new.is_null() {
            return Ok(());
        }
        let old = subject.old.filter(|old| !old.is_null());
        let own = old.map(|old| Correlation { node, new, old, is_unchanged: OnceCell::new() });
        let mut here = Subject { old, correlation: own.as_ref().or(subject.correlation), ..subject };
        if let Some(rules) = node.rules()
            && let Some(compiled) = rules.compiled(node, here.ty)
        {
            here.ty = Some(&compiled.ty);
            let bindings = Bindings::new().json("self", new);
            let bindings = old.into_iter().fold(bindings, |bindings, old| bindings.json("oldSelf", old));
            for (rule, programs) in rules.sources.iter().zip(&compiled.programs) {
                self.rule(rule, programs, &bindings, &here)?;
            }
        }
        match (new, &node.items) {
            (Value::Object(map), _) => map.iter().try_for_each(|(name, new)| {
                let (node, ty, path) = match (node.property(name), &node.additional) {
                    (Some(child), _) => (child, here.ty.and_then(|ty| ty.property(name)), here.path.field(name)),
                    (_, Some(child)) => {
                        (&**child, here.ty.and_then(SchemaType::additional_properties), here.path.key(name))
                    }
                    _ => return Ok(()),
                };
                self.walk(Subject { node, ty, new, old: old.and_then(|old| old.get(name)), path, ..here })
            }),
            (Value::Array(items), Some(child)) if child.contains.rules => {
                let (olds, ty) = (OldItems::new(node, old), here.ty.and_then(SchemaType::items));
                items.iter().enumerate().try_for_each(|(index, new)| {
                    let (old, path) = (olds.find(node, new), here.path.index(index));
                    self.walk(Subject { node: child, ty, new, old, path, ..here })
                })
            }
            _ => Ok(()),
        }
    }

    fn rule<'a>(
        &mut self,
        rule: &Rule,
        programs: &'a Programs,
        bindings: &Bindings<'a>,
        subject: &Subject<'_>,
    ) -> Result<(), Stop> {
        if programs.uses_old_self && subject.old.is_none() && rule.optional_old_self != Some(true) {
            return Ok(());
        }
        let result = match &programs.rule {
            Ok(program) => program.evaluate(bindings, &mut self.budget).map(|output| output.as_bool() == Some(true)),
            Err(why) => return self.invalid(subject, format!("rule compile error: {why}")),
        };
        let label = rule.label();
        match result {
            Ok(true) => Ok(()),
            Ok(false) => self.failure(rule, programs, bindings, subject),
            Err(EvalError::Failed(why)) if why.starts_with("no such overload") => {
                let hint = "call arguments did not match a supported operator, function or macro signature";
                self.invalid(subject, format!("'{why}': {hint} for rule: {label}"))
            }
            Err(EvalError::Failed(why)) => self.invalid(subject, format!("{why} evaluating rule: {label}")),
            Err(error @ EvalError::CostLimit) => {
                let hint = "no further validation rules will be run due to call cost exceeds limit";
                self.invalid(subject, format!("'{error}': {hint} for rule: {label}")).and(Err(Stop))
            }
            Err(error @ EvalError::BudgetExhausted) => self.invalid(subject, error.to_string()).and(Err(Stop)),
        }
    }

    /// Reports a rule that evaluated to false.
    fn failure<'a>(
        &mut self,
        rule: &Rule,
        programs: &'a Programs,
        bindings: &Bindings<'a>,
        subject: &Subject<'_>,
    ) -> Result<(), Stop> {
        let program = programs.message.as_ref().and_then(|program| program.as_ref().ok());
        let message = match program.map(|program| program.evaluate(bindings, &mut self.budget)) {
            Some(Ok(output)) => output.as_str().map(|text| text.trim().to_owned()),
            Some(Err(EvalError::BudgetExhausted)) => {
                let why = "messageExpression evaluation failed due to running out of cost budget, no further \
                           validation rules will be run";
                return self.invalid(subject, why.to_owned()).and(Err(Stop));
            }
            Some(Err(EvalError::CostLimit)) => {
                let why =
                    "no further validation rules will be run due to call cost exceeds limit for messageExpression";
                return self.invalid(subject, format!("{why}: {:?}", rule.message_expression)).and(Err(Stop));
            }
            Some(Err(EvalError::Failed(_))) | None => None,
        };
        let is_usable = |text: &String| (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !text.contains('\n');
        let why = message.filter(is_usable).unwrap_or_else(|| rule.default_message());
        let value = format!("{:?}", subject.node.ty.name());
        let problem = match rule.reason.as_deref() {
            Some("FieldValueForbidden") => Problem::Forbidden(why),
            Some("FieldValueRequired") => Problem::Required(why),
            Some("FieldValueDuplicate") => Problem::Duplicate(value),
            _ => Problem::Invalid(value, why),
        };
        let field = match field_path::resolve(subject.node, &rule.field_path, true) {
            Ok((path, _)) if !path.is_empty() => subject.path.field(&path).into(),
            _ => subject.path.into(),
        };
        let error = FieldError { field, problem };
        let unchanged = |at: &Correlation<'_>| *at.is_unchanged.get_or_init(|| is_unchanged(at.node, at.new, at.old));
        match &mut self.warnings {
            Some(warnings) if !programs.uses_old_self && subject.correlation.is_some_and(unchanged) => {
                warnings.extend((warnings.len() < MAX_ERRORS).then(|| error.to_string()));
                Ok(())
            }
            _ => self.push(error),
        }
    }

    fn invalid(&mut self, subject: &Subject<'_>, why: String) -> Result<(), Stop> {
        let problem = Problem::Invalid(format!("{:?}", subject.node.ty.name()), why);
        self.push(FieldError { field: subject.path.into(), problem })
    }

    fn push(&mut self, error: FieldError) -> Result<(), Stop> {
        self.errs.0.push(error);
        if self.errs.0.len() < MAX_ERRORS { Ok(()) } else { Err(Stop) }
    }
}
