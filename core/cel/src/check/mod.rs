//! The type checker: resolves names, overloads and macros. It accepts what cel-go accepts with Kubernetes' options.

mod aggregates;
mod calls;
mod macros;

use std::sync::Arc;

use crate::environment::{CompileError, Environment};
use crate::syntax::{self, Diagnostic, Expr, ExprKind, Literal, Selection};
use crate::tree::{Node, Op};
use crate::types::schema::unescape;
use crate::types::{DURATION_NAME, JSON_PATCH_NAME, Opaque, TIMESTAMP_NAME, Type};

/// Without a limit, a chain of `.map(x, {x: x})` would double the size of its type at each step.
const MAX_TYPE_COMPLEXITY: usize = 256;

#[derive(Debug)]
pub(crate) struct Checked {
    pub(crate) root: Node,
    pub(crate) used_variables: Vec<&'static str>,
}

pub(crate) fn check(environment: &Environment, source: &str, expr: &Expr<'_>) -> Result<Checked, CompileError> {
    let mut checker = Checker { environment, locals: Vec::new(), used_variables: Vec::new(), found: Errors::default() };
    let root = checker.check(expr);
    let Errors { macros, types, literals, instantiation, .. } = checker.found;
    if let Some(errors) = [macros, types, literals].into_iter().find(|errors| !errors.is_empty()) {
        return Err(CompileError::Invalid(syntax::render(source, errors)));
    }
    match instantiation {
        Some(message) => Err(CompileError::Instantiation(message)),
        None => Ok(Checked { root, used_variables: checker.used_variables }),
    }
}

struct Checker<'e, 's> {
    environment: &'e Environment,
    /// The variables of the enclosing macros, from the outermost.
    locals: Vec<(&'s str, Type)>,
    used_variables: Vec<&'static str>,
    found: Errors,
}

/// The errors of each of cel-go's phases. Only those of the first phase that has any are reported.
#[derive(Default)]
struct Errors {
    macros: Vec<Diagnostic>,
    types: Vec<Diagnostic>,
    literals: Vec<Diagnostic>,
    instantiation: Option<String>,
    /// The number of enclosing calls of `format`, in which lists and maps may mix types.
    format_depth: usize,
}

impl<'s> Checker<'_, 's> {
    fn check(&mut self, expr: &Expr<'s>) -> Node {
        let node = match &expr.kind {
            ExprKind::Literal(value) => literal(value),
            ExprKind::Name(name) => self.name(name, expr.offset),
            ExprKind::Select { operand, field, optional } => self.select(expr, operand, field, *optional),
            ExprKind::Call { name, is_method, args } => self.call_or_macro(name, *is_method, args, expr.offset),
            ExprKind::Logic { any, operands } => self.logic(*any, operands),
            ExprKind::List(elements) => self.list(elements),
            ExprKind::Map(entries) => self.map(entries),
            ExprKind::Initializer { name, fields } => self.initializer(name, fields, expr.offset),
        };
        if node.ty.complexity() > MAX_TYPE_COMPLEXITY {
            return self.fail(expr.offset, format!("type has more than {MAX_TYPE_COMPLEXITY} nested parameters"));
        }
        node
    }

    fn name(&mut self, name: &str, offset: usize) -> Node {
        if let Some(index) = self.locals.iter().rposition(|(local, _)| *local == name) {
            return Node { op: Op::Local(index), ty: self.locals[index].1.clone() };
        }
        self.global(name).unwrap_or_else(|| self.undeclared(name, offset))
    }

    fn global(&mut self, name: &str) -> Option<Node> {
        let environment = self.environment;
        let opaque = |used: &'static str, op: Op, ty: Opaque| (used, Node { op, ty: Type::Opaque(ty) });
        let (used, node) = match name {
            "authorizer" if environment.has_authorizer => opaque("authorizer", Op::Authorizer, Opaque::Authorizer),
            "authorizer.requestResource" if environment.has_authorizer => {
                opaque("authorizer", Op::RequestResource, Opaque::ResourceCheck)
            }
            "variables" if !environment.lazy_variables.is_empty() => {
                opaque("variables", Op::LazyVariables, Opaque::Variables)
            }
            _ => {
                let Some(variable) = environment.variables.iter().rfind(|variable| variable.name == name) else {
                    return type_name(name);
                };
                let ty = variable.schema.static_type();
                let ty = if variable.optional { Type::optional(ty) } else { ty };
                (variable.name, Node { op: Op::Variable(variable.clone()), ty })
            }
        };
        if !self.used_variables.contains(&used) {
            self.used_variables.push(used);
        }
        Some(node)
    }

    fn select(&mut self, expr: &Expr<'s>, operand: &Expr<'s>, field: &str, optional: bool) -> Node {
        // Every qualified global name has an uppercase letter in its last part.
        if field.bytes().any(|byte| byte.is_ascii_uppercase())
            && let Some(global) = expr.qualified_name().and_then(|name| self.global(&name))
        {
            return global;
        }
        let operand = self.check(operand);
        self.selection(operand, field, if optional { Selection::Optional } else { Selection::Required }, expr.offset)
    }

    fn selection(&mut self, operand: Node, field: &str, mode: Selection, offset: usize) -> Node {
        let (container, in_optional) = match &operand.ty {
            Type::Optional(value) => (&**value, true),
            other => (other, false),
        };
        let found = match container {
            _ if container.is_wildcard() => Some(Type::Dyn),
            Type::Map(entry) => Some(entry.1.clone()),
            Type::Object(object) => object.property(&unescape(field)).map(|property| property.static_type()),
            Type::Initializer(name) => initializer_field(name, field),
            Type::Opaque(Opaque::Variables) => {
                let declared = self.environment.lazy_variables.iter().rfind(|(name, _)| **name == *field);
                declared.map(|(_, ty)| ty.clone())
            }
            _ => return self.fail(offset, format!("type '{container}' does not support field selection")),
        };
        let Some(ty) = found else { return self.fail(offset, format!("undefined field '{field}'")) };
        let ty = match mode {
            Selection::Presence => Type::Bool,
            Selection::Required if !in_optional => ty,
            _ => Type::optional(ty),
        };
        Node { op: Op::Select { operand: Box::new(operand), field: field.into(), mode }, ty }
    }

    fn logic(&mut self, any: bool, operands: &[Expr<'s>]) -> Node {
        let mut checked = Vec::with_capacity(operands.len());
        for operand in operands {
            checked.push(self.check_as(operand, &Type::Bool));
        }
        Node { op: Op::Logic { any, operands: checked.into() }, ty: Type::Bool }
    }

    fn check_as(&mut self, expr: &Expr<'s>, expected: &Type) -> Node {
        let node = self.check(expr);
        if node.ty.join(expected).is_none() {
            self.found.types.push(mismatch(expr.offset, expected, &node.ty));
        }
        node
    }

    fn undeclared(&mut self, name: &str, offset: usize) -> Node {
        self.fail(offset, format!("undeclared reference to '{name}' (in container '')"))
    }

    fn fail(&mut self, offset: usize, message: String) -> Node {
        self.found.types.push(Diagnostic::at(offset, message));
        invalid()
    }
}

/// Stands in for an expression whose error has been recorded.
fn invalid() -> Node {
    Node { op: Op::Literal(Literal::Null), ty: Type::Error }
}

fn mismatch(offset: usize, expected: &Type, found: &Type) -> Diagnostic {
    Diagnostic::at(offset, format!("expected type '{expected}' but found '{found}'"))
}

fn literal(value: &Literal) -> Node {
    let ty = match value {
        Literal::Null => Type::Null,
        Literal::Bool(_) => Type::Bool,
        Literal::Int(_) => Type::Int,
        Literal::Uint(_) => Type::Uint,
        Literal::Double(_) => Type::Double,
        Literal::String(_) => Type::String,
        Literal::Bytes(_) => Type::Bytes,
    };
    Node { op: Op::Literal(value.clone()), ty }
}

fn type_name(name: &str) -> Option<Node> {
    let (name, denoted) = match name {
        "null_type" => ("null_type", Type::Null),
        "bool" => ("bool", Type::Bool),
        "int" => ("int", Type::Int),
        "uint" => ("uint", Type::Uint),
        "double" => ("double", Type::Double),
        "string" => ("string", Type::String),
        "bytes" => ("bytes", Type::Bytes),
        "list" => ("list", Type::list(Type::Dyn)),
        "map" => ("map", Type::map(Type::Dyn, Type::Dyn)),
        "optional_type" => ("optional_type", Type::optional(Type::Dyn)),
        "type" => ("type", Type::Dyn),
        DURATION_NAME => (DURATION_NAME, Type::Duration),
        TIMESTAMP_NAME => (TIMESTAMP_NAME, Type::Timestamp),
        _ => {
            let opaque = [Opaque::Ip, Opaque::Cidr].into_iter().find(|opaque| opaque.name() == name)?;
            (opaque.name(), Type::Opaque(opaque))
        }
    };
    Some(Node { op: Op::TypeName(name), ty: Type::Meta(Arc::new(denoted)) })
}

/// The fields of `Object` are not checked against a schema: that happens when the result is applied.
fn initializer_field(initializer: &str, field: &str) -> Option<Type> {
    match (initializer, field) {
        (JSON_PATCH_NAME, "op" | "from" | "path") => Some(Type::String),
        (JSON_PATCH_NAME, other) if other != "value" => None,
        _ => Some(Type::Dyn),
    }
}
