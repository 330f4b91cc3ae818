//! A recursive-descent parser, which stops at the first error.

use super::lexer::{Token, TokenKind, tokenize};
use super::{Diagnostic, Element, Expr, ExprKind, Literal, MAX_DEPTH, MAX_SOURCE_CHARACTERS, is_reserved};

const OPERAND_TOKENS: &str =
    "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// Both variants are boxed to keep the frames of the recursion small.
type Parsed<'s> = Result<Box<Expr<'s>>, Box<Diagnostic>>;

pub(crate) fn parse(source: &str) -> Result<Expr<'_>, Diagnostic> {
    let size = source.chars().count();
    if size > MAX_SOURCE_CHARACTERS {
        let message = format!("expression code point size exceeds limit: size: {size}, limit {MAX_SOURCE_CHARACTERS}");
        return Err(Diagnostic { offset: None, message });
    }
    let mut parser = Parser { tokens: tokenize(source)?, position: 0, depth: 0 };
    let expr = parser.expression().map_err(|error| *error)?;
    match &parser.tokens[parser.position..] {
        [_end] => Ok(*expr),
        [Token { text, offset, .. }, _end] => {
            Err(Diagnostic::at(*offset, format!("Syntax error: extraneous input '{text}' expecting <EOF>")))
        }
        _ => Err(*parser.unexpected("<EOF>")),
    }
}

struct Parser<'s> {
    tokens: Vec<Token<'s>>,
    /// The index of the next token. It never passes `End`.
    position: usize,
    depth: u16,
}

impl<'s> Parser<'s> {
    fn expression(&mut self) -> Parsed<'s> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(too_deep());
        }
        let condition = self.logic(true)?;
        let expr = if self.at("?") { self.conditional(condition) } else { Ok(condition) };
        self.depth -= 1;
        expr
    }

    fn conditional(&mut self, condition: Box<Expr<'s>>) -> Parsed<'s> {
        let offset = self.advance();
        let if_true = self.logic(true)?;
        self.expect(":")?;
        let if_false = self.expression()?;
        operator("_?_:_", offset, [condition, if_true, if_false])
    }

    /// Parses a chain of `||` if `any`, and otherwise one of `&&`.
    fn logic(&mut self, any: bool) -> Parsed<'s> {
        let symbol = if any { "||" } else { "&&" };
        let mut operands = Vec::new();
        let mut offset = 0;
        loop {
            let operand = if any { self.logic(false) } else { self.binary(0) }?;
            if operands.is_empty() && !self.at(symbol) {
                return Ok(operand);
            }
            operands.push(*operand);
            if !self.at(symbol) {
                return node(ExprKind::Logic { any, operands }, offset);
            }
            offset = self.advance();
        }
    }

    fn binary(&mut self, min_precedence: u8) -> Parsed<'s> {
        let mut left = self.unary()?;
        while let Some((name, precedence)) = binary_operator(self.peek())
            && precedence >= min_precedence
        {
            let offset = self.advance();
            self.depth += 1;
            let right = self.binary(precedence + 1)?;
            self.depth -= 1;
            left = operator(name, offset, [left, right])?;
        }
        Ok(left)
    }

    /// Pairs of equal unary operators cancel out.
    fn unary(&mut self) -> Parsed<'s> {
        let (symbol, name) = if self.at("!") { ("!", "!_") } else { ("-", "-_") };
        let offset = self.peek().offset;
        let mut applies = false;
        while self.at(symbol) && !self.at_negative_number() {
            self.advance();
            applies = !applies;
        }
        let operand = self.member()?;
        if applies { operator(name, offset, [operand]) } else { Ok(operand) }
    }

    fn member(&mut self) -> Parsed<'s> {
        let mut expr = self.primary()?;
        loop {
            expr = match self.symbol() {
                "." => self.selection(expr),
                "[" => self.index(expr),
                "{" => match expr.qualified_name() {
                    Some(name) => self.entries(Some(name)),
                    None => return Ok(expr),
                },
                _ => return Ok(expr),
            }?;
        }
    }

    fn selection(&mut self, operand: Box<Expr<'s>>) -> Parsed<'s> {
        let offset = self.advance();
        let optional = self.accept("?");
        let field = self.name()?;
        if self.at("(") && !optional {
            return self.call(field, Some(operand));
        }
        node(ExprKind::Select { operand, field, optional }, offset)
    }

    fn index(&mut self, operand: Box<Expr<'s>>) -> Parsed<'s> {
        let offset = self.advance();
        let name = if self.accept("?") { "_[?_]" } else { "_[_]" };
        let index = self.expression()?;
        self.expect("]")?;
        operator(name, offset, [operand, index])
    }

    fn call(&mut self, name: &'s str, receiver: Option<Box<Expr<'s>>>) -> Parsed<'s> {
        let offset = self.advance();
        let is_method = receiver.is_some();
        let mut args = Vec::from_iter(receiver.map(|receiver| *receiver));
        let mut more = !self.at(")");
        while more {
            args.push(*self.expression()?);
            more = self.accept(",");
        }
        self.expect(")")?;
        node(ExprKind::Call { name, is_method, args }, offset)
    }

    fn primary(&mut self) -> Parsed<'s> {
        match self.symbol() {
            "(" => {
                self.advance();
                let inner = self.expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            "[" => self.list(),
            "{" => self.entries(None),
            _ if self.at(".") || self.peek().kind == TokenKind::Name => self.identifier(),
            _ => self.literal(),
        }
    }

    fn identifier(&mut self) -> Parsed<'s> {
        // A leading dot selects the root scope, which is the only one.
        self.accept(".");
        let offset = self.peek().offset;
        let name = self.name()?;
        if is_reserved(name) {
            return Err(Box::new(Diagnostic::at(offset, format!("reserved identifier: {name}"))));
        }
        if self.at("(") { self.call(name, None) } else { node(ExprKind::Name(name), offset) }
    }

    fn literal(&mut self) -> Parsed<'s> {
        let offset = self.peek().offset;
        let negative = self.at_negative_number() && self.accept("-");
        let literal = match &self.peek().kind {
            TokenKind::Int(magnitude) => {
                let value = if negative { -i128::from(*magnitude) } else { i128::from(*magnitude) };
                Literal::Int(i64::try_from(value).map_err(|_| Diagnostic::at(offset, "invalid int literal"))?)
            }
            TokenKind::Literal(Literal::Double(value)) if negative => Literal::Double(-value),
            TokenKind::Literal(literal) => literal.clone(),
            _ => return Err(self.unexpected(OPERAND_TOKENS)),
        };
        self.advance();
        node(ExprKind::Literal(literal), offset)
    }

    fn list(&mut self) -> Parsed<'s> {
        let offset = self.advance();
        let mut elements = Vec::new();
        let only_comma = self.accept(",");
        while !only_comma && !self.at("]") {
            let optional = self.accept("?");
            elements.push(Element { value: *self.expression()?, optional });
            if !self.accept(",") {
                break;
            }
        }
        self.expect("]")?;
        node(ExprKind::List(elements), offset)
    }

    /// Parses a map, or the fields of the initializer with the given name.
    fn entries(&mut self, initializer: Option<String>) -> Parsed<'s> {
        let offset = self.advance();
        let mut entries = Vec::new();
        let only_comma = self.accept(",");
        while !only_comma && !self.at("}") {
            let optional = self.accept("?");
            let key = if initializer.is_some() { self.field() } else { self.expression() }?;
            self.expect(":")?;
            entries.push((*key, Element { value: *self.expression()?, optional }));
            if !self.accept(",") {
                break;
            }
        }
        self.expect("}")?;
        match initializer {
            Some(name) => node(ExprKind::Initializer { name: name.into(), fields: entries }, offset),
            None => node(ExprKind::Map(entries), offset),
        }
    }

    /// Parses a field name of an initializer. Diagnostics point to the colon after it.
    fn field(&mut self) -> Parsed<'s> {
        let name = self.name()?;
        node(ExprKind::Name(name), self.peek().offset)
    }

    fn name(&mut self) -> Result<&'s str, Box<Diagnostic>> {
        let &Token { kind: TokenKind::Name, text, .. } = self.peek() else { return Err(self.unexpected("IDENTIFIER")) };
        self.advance();
        Ok(text)
    }

    fn peek(&self) -> &Token<'s> {
        &self.tokens[self.position]
    }

    /// Returns the next token if it is a symbol, and otherwise the empty string.
    fn symbol(&self) -> &'s str {
        if self.peek().kind == TokenKind::Symbol { self.peek().text } else { "" }
    }

    fn at(&self, symbol: &str) -> bool {
        self.symbol() == symbol
    }

    fn at_negative_number(&self) -> bool {
        self.at("-")
            && matches!(self.tokens[self.position + 1].kind, TokenKind::Int(_) | TokenKind::Literal(Literal::Double(_)))
    }

    /// Consumes a token other than `End`, and returns its offset.
    fn advance(&mut self) -> usize {
        self.position += 1;
        self.tokens[self.position - 1].offset
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let found = self.at(symbol);
        self.position += usize::from(found);
        found
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Box<Diagnostic>> {
        if self.accept(symbol) {
            return Ok(());
        }
        match *self.peek() {
            Token { kind: TokenKind::End, offset, .. } => {
                Err(Box::new(Diagnostic::at(offset, format!("Syntax error: missing '{symbol}' at '<EOF>'"))))
            }
            _ => Err(self.unexpected(&format!("'{symbol}'"))),
        }
    }

    fn unexpected(&self, expected: &str) -> Box<Diagnostic> {
        let Token { text, offset, .. } = self.peek();
        Box::new(Diagnostic::at(*offset, format!("Syntax error: mismatched input '{text}' expecting {expected}")))
    }
}

/// Returns the function name and the precedence of a binary operator.
fn binary_operator(token: &Token<'_>) -> Option<(&'static str, u8)> {
    Some(match token.text {
        "==" => ("_==_", 0),
        "!=" => ("_!=_", 0),
        "<" => ("_<_", 0),
        "<=" => ("_<=_", 0),
        ">" => ("_>_", 0),
        ">=" => ("_>=_", 0),
        "in" => ("@in", 0),
        "+" => ("_+_", 1),
        "-" => ("_-_", 1),
        "*" => ("_*_", 2),
        "/" => ("_/_", 2),
        "%" => ("_%_", 2),
        _ => return None,
    })
}

fn operator<'s, const N: usize>(name: &'static str, offset: usize, operands: [Box<Expr<'s>>; N]) -> Parsed<'s> {
    node(
        ExprKind::Call { name, is_method: false, args: operands.into_iter().map(|operand| *operand).collect() },
        offset,
    )
}

fn node(kind: ExprKind<'_>, offset: usize) -> Parsed<'_> {
    let highest_child = match &kind {
        ExprKind::Literal(_) | ExprKind::Name(_) => None,
        ExprKind::Select { operand, .. } => Some(operand.height),
        ExprKind::Call { args: children, .. } | ExprKind::Logic { operands: children, .. } => {
            children.iter().map(|child| child.height).max()
        }
        ExprKind::List(elements) => elements.iter().map(|element| element.value.height).max(),
        ExprKind::Map(entries) | ExprKind::Initializer { fields: entries, .. } => {
            entries.iter().map(|(key, element)| key.height.max(element.value.height)).max()
        }
    };
    let height = highest_child.map_or(0, |height| height + 1);
    if height > MAX_DEPTH { Err(too_deep()) } else { Ok(Box::new(Expr { kind, offset, height })) }
}

fn too_deep() -> Box<Diagnostic> {
    Box::new(Diagnostic { offset: None, message: format!("expression recursion limit exceeded: {MAX_DEPTH}") })
}
