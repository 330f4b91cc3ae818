//! `has`, and the macros that bind variables, such as `all` and `map`.

use super::{Checker, invalid, mismatch};
use crate::syntax::{Diagnostic, Expr, ExprKind, MacroKind, Selection};
use crate::tree::{Macro, Node, Op};
use crate::types::Type;

/// The parts of a macro call.
struct Form<'e, 's> {
    kind: MacroKind,
    range: &'e Expr<'s>,
    variables: &'e [Expr<'s>],
    filter: Option<&'e Expr<'s>>,
    body: &'e Expr<'s>,
    offset: usize,
}

impl<'e, 's> Form<'e, 's> {
    /// Recognizes a macro by its name and its number of arguments, of which the first is the receiver.
    fn recognize(name: &str, args: &'e [Expr<'s>], offset: usize) -> Option<Self> {
        let (range, rest) = args.split_first()?;
        let (kind, variable_count) = match (name, rest.len()) {
            ("all", 2 | 3) => (MacroKind::All, rest.len() - 1),
            ("exists", 2 | 3) => (MacroKind::Exists, rest.len() - 1),
            ("exists_one", 2 | 3) | ("existsOne", 3) => (MacroKind::ExistsOne, rest.len() - 1),
            ("map", 2 | 3) | ("filter", 2) => (MacroKind::TransformList, 1),
            ("transformList", 3 | 4) => (MacroKind::TransformList, 2),
            ("transformMap", 3 | 4) => (MacroKind::TransformMap, 2),
            ("transformMapEntry", 3 | 4) => (MacroKind::TransformMapEntry, 2),
            ("sortBy", 2) => (MacroKind::SortBy, 1),
            ("optMap", 2) => (MacroKind::OptMap, 1),
            ("optFlatMap", 2) => (MacroKind::OptFlatMap, 1),
            _ => return None,
        };
        let (variables, rest) = rest.split_at(variable_count);
        let (filter, body) = match rest {
            [filter] if name == "filter" => (Some(filter), &variables[0]),
            [filter, body] => (Some(filter), body),
            _ => (None, rest.first()?),
        };
        Some(Self { kind, range, variables, filter, body, offset })
    }
}

impl<'s> Checker<'_, 's> {
    pub(super) fn call_or_macro(&mut self, name: &str, is_method: bool, args: &[Expr<'s>], offset: usize) -> Node {
        match Form::recognize(name, args, offset) {
            Some(form) if is_method => self.binding_macro(&form),
            _ if name == "has" && !is_method && args.len() == 1 => self.has(&args[0], offset),
            _ => self.call(name, is_method, args, offset),
        }
    }

    fn has(&mut self, arg: &Expr<'s>, offset: usize) -> Node {
        let ExprKind::Select { operand, field, optional: false } = &arg.kind else {
            self.found.macros.push(Diagnostic::at(arg.offset, "invalid argument to has() macro"));
            return invalid();
        };
        let operand = self.check(operand);
        self.selection(operand, field, Selection::Presence, offset)
    }

    fn binding_macro(&mut self, form: &Form<'_, 's>) -> Node {
        let range = self.check(form.range);
        let outer_count = self.locals.len();
        let key_type = self.declare_variables(form, &range.ty);
        let filter = form.filter.map(|filter| self.check(filter));
        let body = match form.kind {
            MacroKind::All | MacroKind::Exists => self.check_as(form.body, &Type::Bool),
            _ => self.check(form.body),
        };
        self.locals.truncate(outer_count);
        let checked =
            Box::new(Macro { kind: form.kind, range, two_variables: form.variables.len() == 2, filter, body });
        let ty = self.macro_type(&checked, key_type, form.offset);
        Node { op: Op::Macro(checked), ty }
    }

    /// Brings the variables into scope, and returns the type of the range's keys.
    fn declare_variables(&mut self, form: &Form<'_, 's>, range: &Type) -> Type {
        let takes_optional = matches!(form.kind, MacroKind::OptMap | MacroKind::OptFlatMap);
        let (key, value) = match range {
            Type::Optional(value) if takes_optional => (Type::Dyn, (**value).clone()),
            Type::List(element) if !takes_optional => (Type::Int, (**element).clone()),
            Type::Map(entry) if !takes_optional => (**entry).clone(),
            _ if range.is_wildcard() => (Type::Dyn, Type::Dyn),
            _ if takes_optional => (Type::Error, self.no_overload("hasValue", true, &[range], form.offset).ty),
            _ => {
                let message = format!(
                    "expression of type '{range}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                (Type::Error, self.fail(form.range.offset, message).ty)
            }
        };
        let types =
            if form.variables.len() == 2 || matches!(range, Type::Map(_)) { [&key, &value] } else { [&value; 2] };
        let mut previous = None;
        for (variable, ty) in form.variables.iter().zip(types) {
            let message = match variable.kind {
                ExprKind::Name(name) if previous == Some(name) => format!("duplicate variable name: {name}"),
                ExprKind::Name(name) => {
                    previous = Some(name);
                    self.locals.push((name, ty.clone()));
                    continue;
                }
                _ => "argument must be a simple name".to_owned(),
            };
            self.found.macros.push(Diagnostic::at(variable.offset, message));
        }
        key
    }

    fn macro_type(&mut self, checked: &Macro, key_type: Type, offset: usize) -> Type {
        let body = &checked.body.ty;
        let ty = match (checked.kind, body) {
            (MacroKind::All | MacroKind::Exists, _) => Type::Bool,
            (MacroKind::ExistsOne, _) => {
                self.require_condition(body, &Type::Int, offset);
                Type::Bool
            }
            (MacroKind::TransformList, _) => Type::list(body.clone()),
            (MacroKind::TransformMap, _) => Type::map(key_type, body.clone()),
            (MacroKind::OptMap, _) => Type::optional(body.clone()),
            (MacroKind::TransformMapEntry, Type::Map(_)) | (MacroKind::OptFlatMap, Type::Optional(_)) => body.clone(),
            (MacroKind::TransformMapEntry, _) => self.require_wildcard(body, Type::map(Type::Dyn, Type::Dyn), offset),
            (MacroKind::OptFlatMap, _) => self.require_wildcard(body, Type::optional(Type::Dyn), offset),
            (MacroKind::SortBy, _) => self.sort_by_type(&checked.range.ty, body, offset),
        };
        if let Some(filter) = &checked.filter {
            self.require_condition(&filter.ty, &ty, offset);
        }
        ty
    }

    /// The error names the conditional that cel-go expands the macro to.
    fn require_condition(&mut self, condition: &Type, accumulator: &Type, offset: usize) {
        if condition.join(&Type::Bool).is_none() {
            self.no_overload("_?_:_", false, &[condition, accumulator, accumulator], offset);
        }
    }

    fn require_wildcard(&mut self, found: &Type, expected: Type, offset: usize) -> Type {
        if !found.is_wildcard() {
            self.found.types.push(mismatch(offset, &expected, found));
        }
        expected
    }

    fn sort_by_type(&mut self, range: &Type, key: &Type, offset: usize) -> Type {
        let is_ordered = key.is_wildcard()
            || matches!(key, Type::String | Type::Bytes)
            || (key.is_scalar() && !matches!(key, Type::Optional(_)));
        match range.join(&Type::list(Type::Unconstrained)) {
            Some(list @ Type::List(_)) if is_ordered => list,
            Some(_) if is_ordered => Type::list(Type::Dyn),
            _ => self.no_overload("@sortByAssociatedKeys", true, &[range, &Type::list(key.clone())], offset).ty,
        }
    }
}
