//! A minimal Rust tokenizer, sufficient to find paths and module blocks.

/// Splits source code into words, `::` and single punctuation characters. Comments and literals in quotes are dropped.
pub(super) fn tokenize(mut source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = source.chars().next() {
        let skipped = skipped_length(source);
        let length = skipped.unwrap_or_else(|| match first {
            _ if is_word(first) => source.find(|next| !is_word(next)).unwrap_or(source.len()),
            ':' if source.starts_with("::") => 2,
            _ => first.len_utf8(),
        });
        let (token, rest) = source.split_at(length);
        if skipped.is_none() && !first.is_whitespace() {
            tokens.push(token);
        }
        source = rest;
    }
    tokens
}

/// Drops the items, fields and statements that have the attribute `#[cfg(test)]`.
pub(super) fn without_tests<'a>(mut tokens: &[&'a str]) -> Vec<&'a str> {
    let mut kept = Vec::new();
    loop {
        tokens = match tokens {
            ["#", "[", "cfg", "(", "test", ")", "]", rest @ ..] => &rest[item_length(rest)..],
            [token, rest @ ..] => {
                kept.push(*token);
                rest
            }
            [] => return kept,
        };
    }
}

fn item_length(tokens: &[&str]) -> usize {
    let (mut depth, mut has_signature) = (0, false);
    for (at, &token) in tokens.iter().enumerate() {
        match (token, depth) {
            (")" | "]" | "}", 0) => return at,
            (";", 0) | ("}", 1) => return at + 1,
            // A comma ends a field, but also separates generic parameters.
            (",", 0) if !has_signature => return at + 1,
            ("fn" | "impl" | "struct" | "enum" | "trait" | "type" | "const" | "static", 0) => has_signature = true,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the length of the comment, string or character literal at the start of `source`.
fn skipped_length(source: &str) -> Option<usize> {
    let through = |start: usize, end: &str| source[start..].find(end).map_or(source.len(), |at| start + at + end.len());
    if let Some(raw) = ["r", "br", "cr"].iter().find_map(|prefix| source.strip_prefix(prefix)) {
        let quoted = raw.trim_start_matches('#');
        let end = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        return quoted.starts_with('"').then(|| through(source.len() - quoted.len() + 1, &end));
    }
    let mut characters = source.chars();
    match (characters.next()?, characters.next()?, characters.next()) {
        ('/', '/', _) => Some(through(2, "\n")),
        ('/', '*', _) => Some(through(2, "*/")),
        // A single quote that is not followed by an escape or one quoted character starts a lifetime.
        (quote @ '"', ..) | (quote @ '\'', '\\', _) | (quote @ '\'', _, Some('\'')) => quoted_length(source, quote),
        _ => None,
    }
}

fn quoted_length(source: &str, quote: char) -> Option<usize> {
    let mut characters = source.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        if character == quote {
            return Some(at + 1);
        }
        if character == '\\' {
            characters.next();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_dropped() {
        let source = r##"a::b // {
            /* { */ "\"{" r#""{"# br"\" '{' '"' '\'' 'é' &'x read"##;
        assert_eq!(tokenize(source), ["a", "::", "b", "&", "'", "x", "read"]);
    }
}
