//! The simple paths of selectable fields and of a rule's `fieldPath`: `.spec.labels['a.b']`.

use super::node::Node;

const NO_SUCH_FIELD: &str = "does not refer to a valid field";
const UNEXPECTED_END: &str = "unexpected end of JSON path";

/// Returns the path as errors show it, and the schema of its field.
pub(super) fn resolve<'a>(root: &'a Node, text: &str, allow_brackets: bool) -> Result<(String, &'a Node), String> {
    let (mut node, mut rest, mut path) = (root, text, String::new());
    while !rest.is_empty() {
        let name;
        (name, rest) = if let Some(after) = rest.strip_prefix('.') {
            if after.is_empty() {
                return Err(UNEXPECTED_END.to_owned());
            }
            let (name, after) = split_name(after);
            (name.to_owned(), after)
        } else if let Some(after) = rest.strip_prefix('[') {
            if !allow_brackets {
                return Err("array notation is not allowed".to_owned());
            }
            let (name, after) = after.strip_prefix('\'').and_then(|key| key.split_once("']")).ok_or(UNEXPECTED_END)?;
            (name.replace("\\'", "'").replace("\\\\", "\\"), after)
        } else {
            return Err(format!("expected [ or . but got: {}", split_name(rest).0));
        };
        if node.properties.is_empty() {
            node = node.additional.as_deref().ok_or(NO_SUCH_FIELD)?;
            path = format!("{path}[{name}]");
        } else {
            node = node.property(&name).ok_or(NO_SUCH_FIELD)?;
            path = if path.is_empty() { name } else { format!("{path}.{name}") };
        }
    }
    Ok((path, node))
}

fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(['.', '[', ']']).unwrap_or(text.len()))
}
