//! Lists, maps and initializers.

use std::sync::Arc;

use super::{Checker, initializer_field, literal, mismatch};
use crate::syntax::{self, Expr, ExprKind, Literal};
use crate::tree::{Element, Node, Op};
use crate::types::{APPLY_CONFIGURATION_NAME, JSON_PATCH_NAME, Type};

impl<'s> Checker<'_, 's> {
    pub(super) fn list(&mut self, elements: &[syntax::Element<'s>]) -> Node {
        let mut element_type = Type::Unconstrained;
        let mut checked = Vec::with_capacity(elements.len());
        for element in elements {
            checked.push(self.element(element, &mut element_type));
        }
        let constant = checked.iter().all(|element| element.value.is_constant());
        Node { op: Op::List { elements: checked.into(), constant }, ty: Type::list(element_type) }
    }

    pub(super) fn map(&mut self, entries: &[(Expr<'s>, syntax::Element<'s>)]) -> Node {
        let (mut key_type, mut value_type) = (Type::Unconstrained, Type::Unconstrained);
        let mut checked = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            let key_node = self.check(key);
            self.include(&mut key_type, &key_node.ty, key.offset);
            checked.push((key_node, self.element(value, &mut value_type)));
        }
        let constant = checked.iter().all(|(key, element)| key.is_constant() && element.value.is_constant());
        Node { op: Op::Map { entries: checked.into(), constant }, ty: Type::map(key_type, value_type) }
    }

    pub(super) fn initializer(
        &mut self,
        name: &str,
        fields: &[(Expr<'s>, syntax::Element<'s>)],
        offset: usize,
    ) -> Node {
        let is_known = name == JSON_PATCH_NAME || name.split('.').next() == Some(APPLY_CONFIGURATION_NAME);
        if !(is_known && self.environment.has_mutation) {
            return self.undeclared(name, offset);
        }
        let mut entries = Vec::with_capacity(fields.len());
        for (key, value) in fields {
            let ExprKind::Name(field) = key.kind else { continue };
            let mut provided = Type::Unconstrained;
            entries.push((literal(&Literal::String(field.into())), self.element(value, &mut provided)));
            self.check_field(name, field, &provided, key.offset);
        }
        Node {
            op: Op::Map { entries: entries.into(), constant: false },
            ty: Type::Initializer(Arc::new(name.to_owned())),
        }
    }

    fn check_field(&mut self, initializer: &str, field: &str, provided: &Type, offset: usize) {
        let message = match initializer_field(initializer, field) {
            None => format!("undefined field '{field}'"),
            Some(expected) if expected.join(provided).is_none() => {
                format!("expected type of field '{field}' is '{expected}' but provided type is '{provided}'")
            }
            Some(_) => return,
        };
        self.fail(offset, message);
    }

    /// Checks an element, and includes its type in that of its container.
    fn element(&mut self, element: &syntax::Element<'s>, common: &mut Type) -> Element {
        let value = self.check(&element.value);
        let ty = match &value.ty {
            Type::Optional(inner) if element.optional => inner,
            other if element.optional && !other.is_wildcard() => {
                self.found.types.push(mismatch(element.value.offset, &Type::optional(other.clone()), other));
                other
            }
            other => other,
        };
        self.include(common, ty, element.value.offset);
        Element { value, optional: element.optional }
    }

    /// Kubernetes requires all elements, keys or values of a literal to have the same type.
    fn include(&mut self, common: &mut Type, ty: &Type, offset: usize) {
        if self.found.format_depth == 0 && !common.is_equivalent(ty) {
            self.found.literals.push(mismatch(offset, common, ty));
        }
        *common = common.join(ty).unwrap_or(Type::Dyn);
    }
}
