//! Checks a document against the table of keys.

use anyhow::bail;

use super::keys::{Keys, ROOT, Rule};
use super::node::{Node, Tag, Value};

/// Names are repeated in messages and objects.
const MAX_NAME_BYTES: usize = 1024;

/// Rejects unknown keys and values of the wrong type, and removes the `x-` extensions of other programs.
pub(super) fn types(root: &mut Node) -> anyhow::Result<()> {
    object(root, ROOT, "")
}

fn object(node: &mut Node, keys: Keys, path: &str) -> anyhow::Result<()> {
    if node.get("").is_none() || node.tag == Tag::Reset {
        return Ok(());
    }
    let Some(map) = node.map_mut() else {
        return Err(node.error(format!("{} must be a mapping", if path.is_empty() { "the file" } else { path })));
    };
    map.retain(|key, _| !key.starts_with("x-") || find(keys, key).is_some());
    for (key, child) in map {
        let path = join(path, key);
        let Some(rule) = find(keys, key) else {
            let similar = keys.iter().map(|(name, _)| (strsim::damerau_levenshtein(name, key), *name)).min();
            let hint =
                similar.filter(|(distance, _)| *distance <= 2).map(|(_, name)| format!("; did you mean `{name}`?"));
            return Err(child.error(format!("unknown key {path}{}", hint.unwrap_or_default())));
        };
        value(child, rule, &path)?;
    }
    Ok(())
}

fn value(node: &mut Node, rule: Rule, path: &str) -> anyhow::Result<()> {
    if node.get("").is_none() || node.tag == Tag::Reset {
        return Ok(());
    }
    let (is_list, is_map) = (matches!(node.value, Value::List(_)), matches!(node.value, Value::Map(_)));
    let (is_valid, expected) = match rule {
        Rule::Any | Rule::Ignored(_) | Rule::Unsupported(_) => return Ok(()),
        Rule::Object(keys) => return object(node, keys, path),
        Rule::List(keys) if is_list => {
            return node.children_mut().into_iter().try_for_each(|item| object(item, keys, path));
        }
        Rule::Named(keys) if is_map => {
            return node.map_mut().into_iter().flatten().try_for_each(|(name, item)| {
                if name.len() > MAX_NAME_BYTES {
                    return Err(item.error(format!("a name may have at most {MAX_NAME_BYTES} characters")));
                }
                if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
                    return Err(item.error(format!("invalid name `{name}`: use letters, digits, `.`, `_` and `-`")));
                }
                object(item, keys, &join(path, name))
            });
        }
        Rule::Dictionary if is_map => {
            return node
                .map_mut()
                .into_iter()
                .flatten()
                .try_for_each(|(name, item)| value(item, Rule::Text, &join(path, name)));
        }
        Rule::Items => (is_list, "a list"),
        Rule::Entries => (is_map, "a mapping"),
        Rule::Integer => (node.text("").is_some_and(|text| text.parse::<i32>().is_ok()), "a whole number"),
        Rule::List(_) => (false, "a list"),
        Rule::Named(_) | Rule::Dictionary => (false, "a mapping"),
        Rule::Texts => (is_list && node.texts("").len() == node.items("").len(), "a list of strings"),
        Rule::Text | Rule::Choice(_) => (node.text("").is_some(), "a string"),
        Rule::Boolean => (node.boolean("").is_some(), "true or false"),
        Rule::Count => (node.count("").is_some_and(|count| i32::try_from(count).is_ok()), "a whole number"),
        Rule::Number => {
            (node.text("").and_then(|text| text.parse().ok()).is_some_and(|n: f64| (0.0..1e6).contains(&n)), "a number")
        }
        Rule::Bytes => (node.bytes("").is_some(), "a size such as 512m"),
        Rule::Duration => (node.seconds("").is_some(), "a duration such as 1m30s"),
        Rule::Mode => (node.mode("").is_some_and(|mode| mode <= 0o777), "a file mode such as 0440"),
    };
    let found = node.text("").map(|text| format!(", not `{text}`")).unwrap_or_default();
    if is_valid { Ok(()) } else { Err(node.error(format!("{path} must be {expected}{found}"))) }
}

/// Reports the keys that are not honoured: ignored ones as warnings, and all unsupported ones in one error.
pub(super) fn support(root: &Node, warnings: &mut Vec<String>) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    report(root, ROOT, "", warnings, &mut errors);
    if !errors.is_empty() {
        bail!(errors.join("\n"));
    }
    Ok(())
}

fn report(node: &Node, keys: Keys, path: &str, warnings: &mut Vec<String>, errors: &mut Vec<String>) {
    for (key, child) in node.entries("") {
        let path = join(path, key);
        let text = child.text("").unwrap_or_default();
        let is_set = !matches!(text, "" | "false") || !child.items("").is_empty() || !child.entries("").is_empty();
        match find(keys, key) {
            Some(Rule::Object(keys)) => report(child, keys, &path, warnings, errors),
            Some(Rule::List(keys)) => {
                child.items("").iter().for_each(|item| report(item, keys, &path, warnings, errors));
            }
            Some(Rule::Named(keys)) => {
                for (name, item) in child.entries("") {
                    report(item, keys, &join(&path, name), warnings, errors);
                }
            }
            Some(Rule::Ignored(reason)) if is_set => {
                warnings.push(child.location.describe(format!("{path} is ignored: {reason}")));
            }
            Some(Rule::Unsupported(reason)) if is_set => {
                errors.push(child.error(format!("{path} is not supported: {reason}")).to_string());
            }
            Some(Rule::Choice(choices)) if !text.is_empty() && !choices.contains(&text) => {
                errors.push(
                    child.error(format!("{path}: `{text}` is not supported: use {}", choices.join(" or "))).to_string(),
                );
            }
            _ => {}
        }
    }
}

pub(super) fn find(keys: Keys, key: &str) -> Option<Rule> {
    keys.iter().find(|(name, _)| *name == key).map(|(_, rule)| *rule)
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}
