//! The checked tree, in which names are resolved and each node has a type.

use crate::cost::Cost;
use crate::environment::Variable;
use crate::library::{Function, Overload, Pattern};
use crate::syntax::{Literal, MacroKind, Selection};
use crate::types::Type;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) op: Op,
    pub(crate) ty: Type,
}

#[derive(Debug)]
pub(crate) enum Op {
    Literal(Literal),
    Variable(Variable),
    /// The variable of a macro, by its position from the outermost.
    Local(usize),
    TypeName(&'static str),
    Authorizer,
    RequestResource,
    /// The name `variables`.
    LazyVariables,
    Select {
        operand: Box<Node>,
        field: Box<str>,
        mode: Selection,
    },
    Call(Box<Call>),
    /// Operands joined by `||` if `any`, and otherwise by `&&`.
    Logic {
        any: bool,
        operands: Box<[Node]>,
    },
    /// A constant list or map has no cost at run time.
    List {
        elements: Box<[Element]>,
        constant: bool,
    },
    /// A map, or the initializer that the node's type names.
    Map {
        entries: Box<[(Node, Element)]>,
        constant: bool,
    },
    Macro(Box<Macro>),
}

#[derive(Debug)]
pub(crate) struct Element {
    pub(crate) value: Node,
    pub(crate) optional: bool,
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) function: &'static Function,
    /// One bit for each of the function's overloads that the static types allow.
    pub(crate) candidates: u32,
    /// The cost model of the candidates if they share one, and otherwise `Cost::Unit`.
    pub(crate) cost: Cost,
    pub(crate) args: Box<[Node]>,
    /// The regular expression, if it is a literal.
    pub(crate) pattern: Option<Box<Pattern>>,
}

/// `range.name(variables, filter, body)`
#[derive(Debug)]
pub(crate) struct Macro {
    pub(crate) kind: MacroKind,
    pub(crate) range: Node,
    /// With two variables, the first is the index or key, and the second is the value.
    pub(crate) two_variables: bool,
    pub(crate) filter: Option<Node>,
    pub(crate) body: Node,
}

impl Node {
    pub(crate) fn literal(&self) -> Option<&Literal> {
        if let Op::Literal(literal) = &self.op { Some(literal) } else { None }
    }

    pub(crate) fn string_literal(&self) -> Option<&str> {
        if let Literal::String(text) = self.literal()? { Some(text) } else { None }
    }

    pub(crate) fn is_constant(&self) -> bool {
        matches!(self.op, Op::Literal(_) | Op::List { constant: true, .. } | Op::Map { constant: true, .. })
    }
}

impl Call {
    pub(crate) fn overloads(&self) -> impl Iterator<Item = &'static Overload> {
        let indexed = self.function.overloads.iter().enumerate();
        indexed.filter(|(index, _)| self.candidates & (1 << index) != 0).map(|(_, overload)| overload)
    }
}
