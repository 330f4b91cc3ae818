//! Splits source text into tokens.

use super::{Diagnostic, Literal};

/// Two-character symbols come first, so that the longest one matches.
const SYMBOLS: [&str; 24] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":", "+", "*",
    "/", "%",
];

#[derive(Debug)]
pub(super) struct Token<'s> {
    pub(super) kind: TokenKind,
    pub(super) text: &'s str,
    pub(super) offset: usize,
}

#[derive(Debug, PartialEq)]
pub(super) enum TokenKind {
    /// Punctuation or an operator, including `in`.
    Symbol,
    Name,
    /// The magnitude of an `int`. Its range depends on the sign, which is a token of its own.
    Int(u64),
    Literal(Literal),
    End,
}

/// Returns the tokens, of which the last is `End`.
pub(super) fn tokenize(source: &str) -> Result<Vec<Token<'_>>, Diagnostic> {
    let mut tokens = Vec::new();
    let mut rest = source;
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', '\x0c']);
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, after)| after);
            continue;
        }
        let offset = source.len() - rest.len();
        if rest.is_empty() {
            tokens.push(Token { kind: TokenKind::End, text: "<EOF>", offset });
            return Ok(tokens);
        }
        let (kind, length) = token(rest).map_err(|message| Diagnostic::at(offset, message))?;
        tokens.push(Token { kind, text: &rest[..length], offset });
        rest = &rest[length..];
    }
}

/// Returns the first token of `text` and its length, or an error message.
fn token(text: &str) -> Result<(TokenKind, usize), String> {
    if text.strip_prefix('.').unwrap_or(text).starts_with(|c: char| c.is_ascii_digit()) {
        return number(text);
    }
    if let Some(symbol) = SYMBOLS.iter().find(|symbol| text.starts_with(**symbol)) {
        return Ok((TokenKind::Symbol, symbol.len()));
    }
    let length = text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
    let word = &text[..length];
    if text[length..].starts_with(['"', '\'']) && ["", "r", "b", "br"].iter().any(|p| p.eq_ignore_ascii_case(word)) {
        return quoted(text, length);
    }
    let kind = match word {
        "" => return Err(unrecognized(text, if text.starts_with(['=', '&', '|']) { 2 } else { 1 })),
        "in" => TokenKind::Symbol,
        "null" => TokenKind::Literal(Literal::Null),
        "true" | "false" => TokenKind::Literal(Literal::Bool(word == "true")),
        _ => TokenKind::Name,
    };
    Ok((kind, length))
}

fn unrecognized(text: &str, characters: usize) -> String {
    format!("Syntax error: token recognition error at: '{}'", text.chars().take(characters).collect::<String>())
}

fn number(text: &str) -> Result<(TokenKind, usize), String> {
    let digits = |start: usize, radix: u32| text[start..].chars().take_while(|c| c.is_digit(radix)).count();
    let (start, radix) = if text.starts_with("0x") && digits(2, 16) > 0 { (2, 16) } else { (0, 10) };
    let whole_end = start + digits(start, radix);
    let mut end = whole_end;
    if radix == 10 {
        if text[end..].starts_with('.') && digits(end + 1, 10) > 0 {
            end += 1 + digits(end + 1, 10);
        }
        if text[end..].starts_with(['e', 'E']) {
            let exponent = end + 1 + usize::from(text[end + 1..].starts_with(['+', '-']));
            if digits(exponent, 10) > 0 {
                end = exponent + digits(exponent, 10);
            }
        }
    }
    if end > whole_end {
        let value = text[..end].parse().ok().filter(|value: &f64| value.is_finite());
        return Ok((TokenKind::Literal(Literal::Double(value.ok_or("invalid double literal")?)), end));
    }
    let magnitude = u64::from_str_radix(&text[start..end], radix);
    if text[end..].starts_with(['u', 'U']) {
        return Ok((TokenKind::Literal(Literal::Uint(magnitude.map_err(|_| "invalid uint literal")?)), end + 1));
    }
    Ok((TokenKind::Int(magnitude.map_err(|_| "invalid int literal")?), end))
}

/// Reads a string or bytes literal, whose opening quote follows a prefix such as `r`.
fn quoted(text: &str, prefix_length: usize) -> Result<(TokenKind, usize), String> {
    let (prefix, body) = text.split_at(prefix_length);
    let (is_raw, is_bytes) = (prefix.contains(['r', 'R']), prefix.contains(['b', 'B']));
    let quote = &body[..if body.starts_with("'''") || body.starts_with("\"\"\"") { 3 } else { 1 }];
    let mut rest = &body[quote.len()..];
    let mut bytes = Vec::new();
    while !rest.starts_with(quote) {
        let invalid = |extra: usize| unrecognized(body, body[..body.len() - rest.len()].chars().count() + extra);
        let (character, length) = match rest.chars().next() {
            None => return Err(invalid(0)),
            Some('\n' | '\r') if quote.len() == 1 => return Err(invalid(0)),
            Some('\r') => ('\n', if rest.starts_with("\r\n") { 2 } else { 1 }),
            Some('\\') if !is_raw => escape(rest, is_bytes).ok_or_else(|| invalid(2))?,
            Some(character) => (character, character.len_utf8()),
        };
        match u8::try_from(character) {
            // In a bytes literal, an escape denotes a byte and not a code point.
            Ok(byte) if is_bytes && rest.starts_with('\\') => bytes.push(byte),
            _ => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
        rest = &rest[length..];
    }
    let literal =
        if is_bytes { Literal::Bytes(bytes.into()) } else { Literal::String(String::from_utf8_lossy(&bytes).into()) };
    Ok((TokenKind::Literal(literal), text.len() - rest.len() + quote.len()))
}

/// Decodes the escape sequence at the start of `text`, and returns its length.
fn escape(text: &str, is_bytes: bool) -> Option<(char, usize)> {
    let (start, end, radix) = match text[1..].chars().next()? {
        'a' => return Some(('\x07', 2)),
        'b' => return Some(('\x08', 2)),
        'f' => return Some(('\x0c', 2)),
        'n' => return Some(('\n', 2)),
        'r' => return Some(('\r', 2)),
        't' => return Some(('\t', 2)),
        'v' => return Some(('\x0b', 2)),
        literal @ ('\\' | '\'' | '"' | '`' | '?') => return Some((literal, 2)),
        'x' | 'X' => (2, 4, 16),
        'u' if !is_bytes => (2, 6, 16),
        'U' if !is_bytes => (2, 10, 16),
        '0'..='3' => (1, 4, 8),
        _ => return None,
    };
    let digits = text.get(start..end).filter(|digits| digits.chars().all(|c| c.is_digit(radix)))?;
    Some((char::from_u32(u32::from_str_radix(digits, radix).ok()?)?, end))
}
