//! Compilation of the CEL expressions in admission webhooks and policies, for validation and for evaluation.

use corten_api::api::admissionregistration::v1::{MatchCondition, Variable};
use corten_api::field::FieldErrors;
use corten_cel::{CompileError, Environment, Program, SchemaType, Type};

/// The field that holds an expression, which determines its variables and its result type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpressionRole {
    /// A match condition or a validation.
    Predicate,
    /// A `messageExpression`.
    Message,
    /// The `valueExpression` of an audit annotation.
    AuditAnnotation,
    /// A policy variable.
    Variable,
    /// A mutation of type `ApplyConfiguration`.
    ApplyConfiguration,
    /// A mutation of type `JSONPatch`.
    JsonPatch,
}

/// Compiles the expressions of one webhook or policy. Each can use the variables that were declared before it.
#[derive(Clone, Debug)]
pub struct ExpressionCompiler(Environment);

impl ExpressionCompiler {
    /// Creates a compiler in which `object` and `params` are dynamically typed, as they are during admission.
    #[must_use]
    pub fn new(has_params: bool) -> Self {
        let dynamic = SchemaType::dynamic();
        Self::typed(&dynamic, has_params.then_some(&dynamic))
    }

    /// Creates a compiler that checks field accesses against schemas.
    #[must_use]
    pub fn typed(object: &SchemaType, params: Option<&SchemaType>) -> Self {
        let environment = Environment::new()
            .variable("object", object)
            .variable("oldObject", object)
            .variable("request", &SchemaType::admission_request())
            .variable("namespaceObject", &SchemaType::namespace());
        Self(match params {
            Some(params) => environment.variable("params", params),
            None => environment,
        })
    }

    /// Adds the types that mutations are built from.
    #[must_use]
    pub fn mutating(self) -> Self {
        Self(self.0.mutation())
    }

    /// Compiles a variable, and declares it for later expressions even if it does not compile.
    pub fn declare(&mut self, name: &str, source: &str) -> Result<Program, String> {
        let program = self.compile(ExpressionRole::Variable, source);
        let output = program.as_ref().map_or(&Type::Dyn, Program::output_type);
        self.0 = self.0.clone().lazy_variable(name, output);
        program
    }

    /// Compiles an expression and checks its result type.
    pub fn compile(&self, role: ExpressionRole, source: &str) -> Result<Program, String> {
        let program = self.check(role, source).map_err(|error| match error {
            CompileError::Invalid(why) => format!("compilation failed: {why}"),
            CompileError::Instantiation(why) => format!("program instantiation failed: {why}"),
        })?;
        let actual = program.output_type();
        let expected = match role {
            ExpressionRole::Variable => return Ok(program),
            ExpressionRole::AuditAnnotation if matches!(actual, Type::String | Type::Null) => return Ok(program),
            ExpressionRole::AuditAnnotation => {
                return Err(format!("must evaluate to one of [string null_type] but got {actual}"));
            }
            ExpressionRole::Predicate => Type::Bool,
            ExpressionRole::Message => Type::String,
            ExpressionRole::ApplyConfiguration => Type::apply_configuration(),
            ExpressionRole::JsonPatch => Type::json_patches(),
        };
        if *actual == expected { Ok(program) } else { Err(format!("must evaluate to {expected} but got {actual}")) }
    }

    /// Compiles an expression of any result type.
    pub fn check(&self, role: ExpressionRole, source: &str) -> Result<Program, CompileError> {
        if role == ExpressionRole::Message {
            self.0.compile(source)
        } else {
            self.0.clone().authorizer().compile(source)
        }
    }
}

/// The expressions of an object that do not compile: field path, source and reason.
#[derive(Default)]
pub(super) struct InvalidExpressions(Vec<(String, String, String)>);

impl InvalidExpressions {
    /// Compiles the match conditions of the webhook or spec at `path`. They cannot use a policy's variables.
    pub(super) fn check_conditions(&mut self, path: &str, conditions: Option<&[MatchCondition]>, has_params: bool) {
        let compiler = ExpressionCompiler::new(has_params);
        for (index, condition) in conditions.into_iter().flatten().enumerate() {
            let path = format!("{path}.matchConditions[{index}].expression");
            self.check(&compiler, ExpressionRole::Predicate, path, &condition.expression);
        }
    }

    /// Compiles and declares a policy's variables.
    pub(super) fn declare(&mut self, compiler: &mut ExpressionCompiler, variables: Option<&[Variable]>) {
        for (index, Variable { name, expression }) in variables.into_iter().flatten().enumerate() {
            self.add(format!("spec.variables[{index}].expression"), expression, compiler.declare(name, expression));
        }
    }

    pub(super) fn check(&mut self, compiler: &ExpressionCompiler, role: ExpressionRole, path: String, source: &str) {
        self.add(path, source, compiler.compile(role, source));
    }

    /// Records the result of compiling `source`. Blank expressions are reported as missing instead.
    fn add(&mut self, path: String, source: &str, result: Result<Program, String>) {
        if let Err(why) = result
            && !source.trim().is_empty()
        {
            self.0.push((path, source.trim().to_owned(), why));
        }
    }

    /// Reports the invalid expressions of `new`, except those that `old` has too: an object that an earlier release
    /// stored can still be updated.
    pub(super) fn report<T>(new: &T, old: Option<&T>, find: fn(&T) -> Self, errs: &mut FieldErrors) {
        let invalid = find(new).0;
        let known = old.filter(|_| !invalid.is_empty()).map(find).unwrap_or_default().0;
        for (path, source, why) in invalid {
            if !known.iter().any(|(_, old_source, old_why)| (old_source, old_why) == (&source, &why)) {
                errs.invalid(path, source, why);
            }
        }
    }
}
