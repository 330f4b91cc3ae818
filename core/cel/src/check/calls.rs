//! Overload resolution, and the validation of constant arguments.

use std::sync::Arc;

use super::Checker;
use crate::cost::Cost;
use crate::eval::{self, Bindings};
use crate::library::{self, Function, Implementation, Overload, Param, Pattern};
use crate::syntax::{Diagnostic, Expr, ExprKind};
use crate::tree::{Call, Node, Op};
use crate::types::Type;
use crate::value::Budget;

/// The types of the type parameters `A` and `B` in one call.
type Substitution = [Type; 2];

impl<'s> Checker<'_, 's> {
    pub(super) fn call(&mut self, name: &str, is_method: bool, args: &[Expr<'s>], offset: usize) -> Node {
        let (function, is_method, args) = match self.namespaced_function(name, is_method, args) {
            Some(function) => (Some(function), false, &args[1..]),
            None => (library::find(name, self.environment.has_mutation), is_method, args),
        };
        let is_format = usize::from(name == "format");
        self.found.format_depth += is_format;
        let mut nodes = Vec::with_capacity(args.len());
        for arg in args {
            nodes.push(self.check(arg));
        }
        self.found.format_depth -= is_format;
        match function {
            Some(function) => self.resolve(function, is_method, nodes, args, offset),
            None => self.undeclared(name, offset),
        }
    }

    /// Recognizes a global function such as `sets.contains`, which is parsed as a method call.
    fn namespaced_function(&self, name: &str, is_method: bool, args: &[Expr<'s>]) -> Option<&'static Function> {
        let ExprKind::Name(namespace) = args.first().filter(|_| is_method)?.kind else { return None };
        library::find(&format!("{namespace}.{name}"), self.environment.has_mutation)
    }

    fn resolve(
        &mut self,
        function: &'static Function,
        is_method: bool,
        nodes: Vec<Node>,
        args: &[Expr<'s>],
        offset: usize,
    ) -> Node {
        let mut candidates = 0;
        let mut resolved: Option<(Type, Cost)> = None;
        for (index, overload) in function.overloads.iter().enumerate() {
            let Some(ty) = result_type(overload, is_method, &nodes) else { continue };
            candidates |= 1 << index;
            resolved = Some(match resolved {
                None => (ty, overload.cost),
                Some((other_type, other_cost)) => (
                    if ty == other_type { ty } else { Type::Dyn },
                    if overload.cost == other_cost { other_cost } else { Cost::Unit },
                ),
            });
        }
        let Some((ty, cost)) = resolved else {
            let types: Vec<&Type> = nodes.iter().map(|node| &node.ty).collect();
            return self.no_overload(function.name, is_method, &types, offset);
        };
        let mut call = Call { function, candidates, cost, args: nodes.into(), pattern: None };
        if let Implementation::Regex(_) = function.implementation {
            call.pattern = self.constant_pattern(&call, args);
        }
        let node = Node { op: Op::Call(Box::new(call)), ty };
        self.validate_constants(&node, args, offset);
        node
    }

    pub(super) fn no_overload(&mut self, name: &str, is_method: bool, types: &[&Type], offset: usize) -> Node {
        let names: Vec<String> = types.iter().map(ToString::to_string).collect();
        let signature = match names.split_first() {
            Some((receiver, rest)) if is_method => format!("{receiver}.({})", rest.join(", ")),
            _ => format!("({})", names.join(", ")),
        };
        self.fail(offset, format!("found no matching overload for '{name}' applied to '{signature}'"))
    }

    fn constant_pattern(&mut self, call: &Call, args: &[Expr<'s>]) -> Option<Box<Pattern>> {
        match Pattern::parse(call.args[1].string_literal()?) {
            Ok(pattern) => return Some(Box::new(pattern)),
            Err(_) if call.cost == Cost::Matches => {
                self.found.literals.push(Diagnostic::at(args[1].offset, "invalid matches argument"));
            }
            Err(message) => self.found.instantiation = self.found.instantiation.take().or(Some(message)),
        }
        None
    }

    /// Rejects a conversion of a literal that would always fail, and a format string that does not fit its arguments.
    fn validate_constants(&mut self, node: &Node, args: &[Expr<'s>], offset: usize) {
        let Op::Call(call) = &node.op else { return };
        let name = call.function.name;
        match (name, &*call.args) {
            ("format", [format, Node { op: Op::List { elements, .. }, .. }]) => {
                if let Some(format) = format.string_literal()
                    && let Err((index, message)) =
                        library::validate_format(format, &Vec::from_iter(elements.iter().map(|it| &it.value.ty)))
                    && let ExprKind::List(sources) = &args[1].kind
                {
                    let offset = index.map_or(offset, |index| sources[index].value.offset);
                    self.found.literals.push(Diagnostic::at(offset, message));
                }
            }
            ("bool" | "int" | "uint" | "double" | "string" | "duration" | "timestamp", [arg]) if arg.is_constant() => {
                let Err(error) = eval::evaluate(node, &Bindings::new(), &mut Budget::default()) else { return };
                if matches!(name, "duration" | "timestamp") {
                    self.found.literals.push(Diagnostic::at(args[0].offset, format!("invalid {name} argument")));
                } else {
                    self.found.instantiation.get_or_insert(error.to_string());
                }
            }
            _ => {}
        }
    }
}

/// Returns the result type if the overload accepts the arguments.
fn result_type(overload: &Overload, is_method: bool, args: &[Node]) -> Option<Type> {
    let mut substitution = [Type::Unconstrained, Type::Unconstrained];
    let accepts = overload.is_method == is_method
        && overload.params.len() == args.len()
        && overload.params.iter().zip(args).all(|(param, arg)| bind(param, &arg.ty, &mut substitution));
    accepts.then(|| instantiate(&overload.result, &substitution))
}

/// Whether a parameter accepts a type. Each type parameter becomes the most general type that it was matched with.
fn bind(param: &Param, ty: &Type, substitution: &mut Substitution) -> bool {
    match (param, ty) {
        (Param::A | Param::B, _) => {
            let bound = &mut substitution[usize::from(matches!(param, Param::B))];
            bound.join(ty).map(|joined| *bound = joined).is_some()
        }
        (Param::List(element), Type::List(inner)) | (Param::Optional(element), Type::Optional(inner)) => {
            bind(element, inner, substitution)
        }
        (Param::Map(key, value), Type::Map(entry)) => {
            bind(key, &entry.0, substitution) && bind(value, &entry.1, substitution)
        }
        (Param::List(_) | Param::Map(..), _) => ty.is_wildcard(),
        (Param::Optional(_), _) => ty.is_wildcard() || *ty == Type::Null,
        _ => instantiate(param, substitution).join(ty).is_some(),
    }
}

fn instantiate(param: &Param, substitution: &Substitution) -> Type {
    match param {
        Param::A => substitution[0].clone(),
        Param::B => substitution[1].clone(),
        Param::Dyn => Type::Dyn,
        Param::Bool => Type::Bool,
        Param::Int => Type::Int,
        Param::Uint => Type::Uint,
        Param::Double => Type::Double,
        Param::Str => Type::String,
        Param::Bytes => Type::Bytes,
        Param::Duration => Type::Duration,
        Param::Timestamp => Type::Timestamp,
        Param::Opaque(opaque) => Type::Opaque(*opaque),
        Param::List(element) => Type::list(instantiate(element, substitution)),
        Param::Map(key, value) => Type::map(instantiate(key, substitution), instantiate(value, substitution)),
        Param::Optional(value) => Type::optional(instantiate(value, substitution)),
        Param::Meta(denoted) => Type::Meta(Arc::new(instantiate(denoted, substitution))),
    }
}
