//! Parses `.env` files and the files of `env_file` and `label_file`.

use std::sync::Arc;

use super::interpolate::{self, Variables};
use super::node::{Location, Node, Source};

/// A variable of a file.
pub(super) struct Entry {
    pub(super) name: String,
    /// The value before interpolation. A name without `=` has none, and takes that of the outer variable.
    pub(super) template: Option<String>,
    pub(super) location: Location,
}

/// Adds a file's variables to `found`. References see `outer` first, then `found`.
pub(super) fn parse(
    source: &Arc<Source>,
    outer: &Variables,
    found: &mut Variables,
    warnings: &mut Vec<String>,
) -> anyhow::Result<()> {
    evaluate(&entries(source, false)?, outer, found, warnings)
}

/// Returns the variables of a file. With `raw`, their values are literal.
pub(super) fn entries(source: &Arc<Source>, raw: bool) -> anyhow::Result<Vec<Entry>> {
    let (mut rest, mut line, mut entries) = (source.text.as_str(), 1, Vec::new());
    while !rest.is_empty() {
        let location = Location { source: Arc::clone(source), line };
        let (entry, tail) = statement(rest, raw).map_err(|message| location.error(message))?;
        line += rest[..rest.len() - tail.len()].matches('\n').count();
        rest = tail;
        if let Some((name, template)) = entry {
            location.charge(size_of::<Node>())?;
            entries.push(Entry { name: name.to_owned(), template, location });
        }
    }
    Ok(entries)
}

/// Like [`parse`], for entries.
pub(super) fn evaluate(
    entries: &[Entry],
    outer: &Variables,
    found: &mut Variables,
    warnings: &mut Vec<String>,
) -> anyhow::Result<()> {
    for Entry { name, template, location } in entries {
        let look_up = |name: &str| outer.get(name).or_else(|| found.get(name)).cloned();
        let value = match template {
            None => look_up(name),
            Some(text) => Some(interpolate::text(text, location, &look_up, warnings)?),
        };
        location.charge(value.as_ref().map_or(0, String::len))?;
        found.extend(value.map(|value| (name.clone(), value)));
    }
    Ok(())
}

/// A name and its template, unless the line is empty or a comment.
type Statement<'a> = Option<(&'a str, Option<String>)>;

/// Parses one line, or several if a value is quoted. Returns the remaining text too.
fn statement(text: &str, raw: bool) -> Result<(Statement<'_>, &str), String> {
    let (line, next) = text.split_once('\n').unwrap_or((text, ""));
    let trimmed = line.trim();
    if trimmed.is_empty() || trimmed.starts_with('#') {
        return Ok((None, next));
    }
    let separator = line.find(|c| c == '=' || (c == ':' && !raw));
    let name = line[..separator.unwrap_or(line.len())].trim();
    let name = name.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t'])).map_or(name, str::trim_start);
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]/".contains(c)) {
        return Err(format!("invalid variable name `{name}`: expected NAME=VALUE"));
    }
    let Some(separator) = separator else { return Ok((Some((name, None)), next)) };
    let value = &line[separator + 1..];
    if raw {
        return Ok((Some((name, Some(value.replace('$', "$$")))), next));
    }
    let value = value.trim_start();
    let Some(quote) = value.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        let value = value.split_once(" #").map_or(value, |(value, _)| value);
        return Ok((Some((name, Some(value.trim_end().to_owned()))), next));
    };
    let (value, tail) = quoted(&text[line.len() - value.len() + 1..], quote)
        .ok_or_else(|| format!("the value of {name} has no closing {quote}"))?;
    Ok((Some((name, Some(if quote == '"' { value } else { value.replace('$', "$$") }))), tail))
}

fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut value, mut chars) = (String::new(), text.chars());
    loop {
        match chars.next()? {
            c if c == quote => return Some((value, chars.as_str())),
            '\\' => match (chars.next()?, quote) {
                (c, _) if c == quote => value.push(c),
                ('n', '"') => value.push('\n'),
                ('r', '"') => value.push('\r'),
                ('t', '"') => value.push('\t'),
                ('\\', '"') => value.push('\\'),
                ('$', '"') => value.push_str("$$"),
                (c, _) => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
}
