//! Parses the short syntaxes of `ports` and `volumes`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::node::{Node, Value};
use crate::paths::{is_path, split_mount};

/// Limit for the ports of one range. Each becomes a port of a Service.
pub(crate) const MAX_RANGE: usize = 1000;

/// Expands `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, with ranges, into long entries.
pub(super) fn ports(node: &Node) -> anyhow::Result<Vec<Node>> {
    let Some(text) = node.text("") else {
        let mut node = node.clone();
        if node.get("protocol").is_none() {
            node.insert("protocol", node.with_text("tcp"));
        }
        return Ok(vec![node]);
    };
    let invalid = |reason: &str| node.error(format!("invalid port `{text}`: {reason}"));
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let mut parts = numbers.rsplitn(3, ':');
    let [target, published, address] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let address = address.trim_matches(['[', ']']);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(invalid(&format!("`{address}` is not an IP address")));
    }
    let parse = |text: &str| port_range(text).ok_or_else(|| invalid("expected numbers from 1 to 65535"));
    let targets = parse(target)?;
    if targets.len() > MAX_RANGE {
        return Err(invalid(&format!("a range may have at most {MAX_RANGE} ports")));
    }
    let published: Vec<String> = match published {
        "" | "0" => vec![String::new(); targets.len()],
        _ if parse(published)?.len() == targets.len() => parse(published)?.map(|port| port.to_string()).collect(),
        _ if targets.len() == 1 => vec![published.to_owned()],
        _ => return Err(invalid("the ranges differ in length")),
    };
    let protocol = protocol.to_ascii_lowercase();
    let entry = |(target, published): (u16, String)| {
        let mut port = node.with_fields(&[("host_ip", address), ("published", &published), ("protocol", &protocol)]);
        port.insert("target", node.with(Value::Literal(target.to_string())));
        port.charge().map(|()| port)
    };
    targets.zip(published).map(entry).collect()
}

/// Parses `PORT` or `FIRST-LAST`.
pub(crate) fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok()?..=last.parse().ok()?;
    (*range.start() > 0 && !range.is_empty()).then_some(range)
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`.
pub(super) fn volume(node: &Node) -> anyhow::Result<Node> {
    let text = node.text("").unwrap_or_default();
    let invalid = |reason: &str| node.error(format!("invalid volume `{text}`: {reason}"));
    let (source, target, options) = match split_mount(text)[..] {
        ref parts if parts.contains(&"") => return Err(invalid("a part is empty")),
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(invalid("too many colons")),
    };
    if !target.starts_with('/') {
        return Err(invalid("the path in the container must be absolute"));
    }
    let is_bind = is_path(source);
    let kind = if is_bind { "bind" } else { "volume" };
    let mut volume = node.with_fields(&[("type", kind), ("source", source), ("target", target)]);
    let (mut details, yes) = (node.with_fields(&[]), node.with(Value::Literal("true".to_owned())));
    if is_bind {
        details.insert("create_host_path", yes.clone());
    }
    for option in options.split(',') {
        match option {
            "" | "rw" | "cached" | "delegated" | "consistent" => {}
            "ro" => volume.insert("read_only", yes.clone()),
            "nocopy" if !is_bind => details.insert("nocopy", yes.clone()),
            "z" | "Z" if is_bind => details.insert("selinux", node.with_text(option)),
            "z" | "Z" => {}
            "shared" | "rshared" | "slave" | "rslave" | "private" | "rprivate" if is_bind => {
                details.insert("propagation", node.with_text(option));
            }
            _ => return Err(invalid(&format!("unknown option `{option}`"))),
        }
    }
    volume.insert(kind, details);
    Ok(volume)
}
