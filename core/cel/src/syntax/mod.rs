//! Source text to syntax tree.
//!
//! Spec: <https://github.com/google/cel-spec/blob/master/doc/langdef.md#syntax>
//! Invariant: no tree is higher than `MAX_DEPTH`, so every later pass may recurse.

mod diagnostic;
mod lexer;
mod parser;

pub(crate) use diagnostic::{Diagnostic, render};
pub(crate) use parser::parse;

/// The limit on nesting, which includes chains such as `a.b.c` and `a + b + c`, but not those of `&&` and `||`.
const MAX_DEPTH: u16 = 250;
const MAX_SOURCE_CHARACTERS: usize = 100_000;

#[derive(Debug)]
pub(crate) struct Expr<'s> {
    pub(crate) kind: ExprKind<'s>,
    /// The byte offset that diagnostics point to: that of the operator, if there is one.
    pub(crate) offset: usize,
    height: u16,
}

#[derive(Debug)]
pub(crate) enum ExprKind<'s> {
    Literal(Literal),
    Name(&'s str),
    /// `operand.field` or `operand.?field`.
    Select {
        operand: Box<Expr<'s>>,
        field: &'s str,
        optional: bool,
    },
    /// A function, macro or operator, such as `_+_`. The receiver of a method is the first argument.
    Call {
        name: &'s str,
        is_method: bool,
        args: Vec<Expr<'s>>,
    },
    /// Operands joined by `||` if `any`, and otherwise by `&&`.
    Logic {
        any: bool,
        operands: Vec<Expr<'s>>,
    },
    List(Vec<Element<'s>>),
    Map(Vec<(Expr<'s>, Element<'s>)>),
    /// `Name{field: value}`. Each field is an `ExprKind::Name`.
    Initializer {
        name: Box<str>,
        fields: Vec<(Expr<'s>, Element<'s>)>,
    },
}

/// A value in a list, map or initializer. One that is marked with `?` is left out if it is `optional.none()`.
#[derive(Debug)]
pub(crate) struct Element<'s> {
    pub(crate) value: Expr<'s>,
    pub(crate) optional: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Box<str>),
    Bytes(Box<[u8]>),
}

impl Expr<'_> {
    /// Returns the text of a name such as `a.b.c`.
    pub(crate) fn qualified_name(&self) -> Option<String> {
        match &self.kind {
            ExprKind::Name(name) => Some((*name).to_owned()),
            ExprKind::Select { operand, field, optional: false } => Some(operand.qualified_name()? + "." + field),
            _ => None,
        }
    }
}

/// Whether a word cannot be the name of a variable or a global function.
pub(crate) fn is_reserved(word: &str) -> bool {
    const WORDS: &str = "true false null in as break const continue else for function if import let loop package namespace return var \
         void while";
    WORDS.split(' ').any(|reserved| reserved == word)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    /// `a.b`
    Required,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Presence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MacroKind {
    All,
    Exists,
    ExistsOne,
    /// `map`, `filter` and `transformList`.
    TransformList,
    TransformMap,
    TransformMapEntry,
    SortBy,
    OptMap,
    OptFlatMap,
}
