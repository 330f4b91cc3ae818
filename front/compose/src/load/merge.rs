//! The merge rules for override files and `extends`.
//!
//! Spec: <https://github.com/compose-spec/compose-spec/blob/main/13-merge.md>

use std::collections::BTreeMap;

use super::node::{Node, Tag, Value};

/// Merges `over` into `base`. Both are in the long syntax. Nodes tagged `!reset` stay, for `finish` to remove.
pub(super) fn merge(base: &mut Node, over: Node) {
    merge_at(base, over, "");
}

fn merge_at(base: &mut Node, over: Node, key: &str) {
    if over.tag != Tag::Merge || base.tag == Tag::Reset {
        *base = over;
        return;
    }
    match (&mut base.value, over.value) {
        (_, Value::Null) => {}
        (Value::Map(existing), Value::Map(added)) => {
            for (name, node) in added {
                match existing.get_mut(&name) {
                    Some(child) if replaces(key, &name, &node) => *child = node,
                    Some(child) => merge_at(child, node, &name),
                    None => drop(existing.insert(name, node)),
                }
            }
        }
        (Value::List(existing), Value::List(added)) => existing.extend(added),
        (_, value) => *base = Node { value, location: over.location, tag: over.tag, template: over.template },
    }
}

/// Whether a node is a command, a list of host names or a variable, which replaces the earlier one even if it is a list or null.
fn replaces(parent: &str, key: &str, node: &Node) -> bool {
    let is_command = matches!(key, "command" | "entrypoint" | "test" | "x-corten-release" | "x-corten-ingress");
    let is_variable = matches!(parent, "environment" | "args");
    (is_command || is_variable) && !matches!(node.value, Value::Map(_))
}

/// Removes `!reset` nodes and all tags, and repeated list entries, of which the last wins.
pub(super) fn finish(node: &mut Node, key: &str) {
    node.tag = Tag::Merge;
    match &mut node.value {
        Value::Map(map) => {
            map.retain(|_, child| child.tag != Tag::Reset);
            map.iter_mut().for_each(|(key, child)| finish(child, key));
        }
        Value::List(items) => {
            let mut positions = BTreeMap::new();
            for mut item in std::mem::take(items).into_iter().filter(|item| item.tag != Tag::Reset) {
                finish(&mut item, "");
                let end = items.len();
                match items.get_mut(identity(key, &item).map_or(end, |id| *positions.entry(id).or_insert(end))) {
                    Some(earlier) => *earlier = item,
                    None => items.push(item),
                }
            }
        }
        _ => {}
    }
}

/// Returns the value that is unique among the entries of a list, if there is one.
fn identity(list: &str, item: &Node) -> Option<String> {
    let field = |key: &str| item.text(key).unwrap_or_default();
    Some(match list {
        "command" | "entrypoint" | "test" | "x-corten-release" => return None,
        "ports" => [item.text("host_ip").unwrap_or("0.0.0.0"), field("published"), field("target"), field("protocol")]
            .join(" "),
        "volumes" => field("target").to_owned(),
        "secrets" | "configs" => {
            item.text("target").unwrap_or(field("source")).trim_start_matches("/run/secrets/").to_owned()
        }
        "env_file" => field("path").to_owned(),
        _ => item.text("")?.to_owned(),
    })
}
