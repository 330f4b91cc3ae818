//! firewalld 2.2 and later, which locks its table against other programs: pod links join its trusted zone, and
//! other nodes get rich rules.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::accept::{NodePort, PeerAccess};
use super::model::Chains;
use super::program;
use crate::family::{cidr, parse_range};
use crate::links::PREFIX;
use crate::{IpFamily, Range};

pub(super) const TABLE: &str = "firewalld";
const ZONE: &str = "--zone=trusted";
/// Start of corten's rich rules. The priority identifies them, and puts them after the administrator's rules.
const RICH_RULE: &str = r#"rule priority="32067" family="ipv"#;

/// Adds pod links to the trusted zone, in the runtime configuration only.
pub(super) fn trust() -> io::Result<()> {
    program::run(&client()?, &[ZONE, &format!("--add-interface={PREFIX}+")], "").map(drop)
}

/// Undoes [`trust`], unless the administrator has made it permanent.
pub(super) fn untrust() -> io::Result<()> {
    // Without a client nothing was added.
    let Ok(client) = client() else { return Ok(()) };
    let pattern = format!("{PREFIX}+");
    let permanent = program::run(&client, &["--permanent", ZONE, "--list-interfaces"], "")?;
    if !permanent.split_whitespace().any(|name| name == pattern) {
        program::run(&client, &[ZONE, &format!("--remove-interface={pattern}")], "")?;
    }
    Ok(())
}

/// The equivalent of [`trust`] for a shell.
pub(super) fn command(permanent: bool) -> String {
    format!("firewall-cmd{} {ZONE} --add-interface={PREFIX}+", if permanent { " --permanent" } else { "" })
}

/// The permanent equivalent, for a shell, of trusting the pods of other nodes.
pub(super) fn source_command((network, length): Range) -> String {
    format!("firewall-cmd --permanent {ZONE} --add-source={network}/{length}")
}

/// Opens ports to other nodes in every active zone, and trusts the pod ranges that are `routed` over the uplink. Removes
/// what an earlier call added beyond that. Changes the runtime configuration only.
pub(super) fn sync_peers(chains: &Chains, peers: &PeerAccess, routed: &[Range]) -> io::Result<()> {
    // Rich rules with a positive priority are in these chains. A single node never has to run the client.
    let has_rich_rules = chains.iter().any(|(name, chain)| name.ends_with("_post") && !chain.rules.is_empty());
    let client = match client() {
        Ok(client) if has_rich_rules || !peers.inbound.is_empty() || !routed.is_empty() => client,
        Err(error) if !peers.inbound.is_empty() => return Err(error),
        _ => return Ok(()),
    };
    for zone in zones(&program::run(&client, &["--list-all-zones"], "")?) {
        for option in zone.changes(peers, routed) {
            let name = format!("--zone={}", zone.name);
            let arguments: Vec<&str> = [&name].into_iter().chain(&option).map(String::as_str).collect();
            program::run(&client, &arguments, "")?;
            tracing::info!("changed the firewall for other nodes: firewall-cmd {}", arguments.join(" "));
        }
    }
    Ok(())
}

#[derive(Default)]
struct Zone {
    name: String,
    is_active: bool,
    sources: BTreeSet<String>,
    /// Only corten's.
    rich_rules: BTreeSet<String>,
}

/// Parses the output of `--list-all-zones`.
fn zones(listing: &str) -> Vec<Zone> {
    let mut zones: Vec<Zone> = Vec::new();
    for line in listing.lines().filter(|line| !line.is_empty()) {
        if !line.starts_with(char::is_whitespace) {
            let (name, notes) = line.split_once(' ').unwrap_or((line, ""));
            let is_active = notes.contains("active") || notes.contains("default");
            zones.push(Zone { name: name.to_owned(), is_active, ..Zone::default() });
        } else if let Some(zone) = zones.last_mut() {
            let line = line.trim();
            zone.sources.extend(line.strip_prefix("sources:").unwrap_or_default().split_whitespace().map(Into::into));
            zone.rich_rules.extend(line.starts_with(RICH_RULE).then(|| line.to_owned()));
        }
    }
    zones
}

impl Zone {
    /// The options of the firewall-cmd calls that bring the zone up to date, in order.
    fn changes(&self, peers: &PeerAccess, routed: &[Range]) -> Vec<Vec<String>> {
        let start =
            |address| format!(r#"{RICH_RULE}{}" source address="{address}"#, IpFamily::of(address).select(4, 6));
        let (mut rules, mut sources) = (BTreeSet::new(), (Vec::new(), Vec::new()));
        if self.name == "trusted" {
            // A rich rule records each source that corten added, so that the administrator's sources stay.
            let record = |(network, length): Range| format!(r#"{}/{length}" accept"#, start(network));
            let recorded = |rule: &String| rule.split('"').find_map(parse_range).filter(|it| record(*it) == *rule);
            let ours: Vec<Range> = self.rich_rules.iter().filter_map(recorded).collect();
            let is_source = |range: &Range| self.sources.contains(&cidr(*range));
            let missing = routed.iter().copied().filter(|range| !is_source(range));
            let kept = ours.iter().copied().filter(|range| routed.contains(range));
            rules.extend(missing.clone().chain(kept).map(record));
            let stale = ours.iter().copied().filter(|range| !routed.contains(range) && is_source(range));
            sources = (missing.map(cidr).collect(), stale.map(cidr).collect());
        } else if self.is_active {
            rules.extend(peers.inbound.iter().map(|NodePort { address, protocol, port }| {
                let prefix = if address.is_unspecified() { "/0" } else { "" };
                format!(r#"{}{prefix}" port port="{port}" protocol="{}" accept"#, start(*address), protocol.name())
            }));
        }
        let calls = [
            ("add-rich-rule", rules.difference(&self.rich_rules).cloned().collect()),
            ("add-source", sources.0),
            ("remove-source", sources.1),
            ("remove-rich-rule", self.rich_rules.difference(&rules).cloned().collect()),
        ];
        let calls = calls.into_iter().filter(|(_, values)| !values.is_empty());
        calls.map(|(option, values)| values.iter().map(|value| format!("--{option}={value}")).collect()).collect()
    }
}

/// Finds firewall-cmd, provided that it would reach the firewalld of this network namespace. The system bus is a file,
/// so from another namespace it would reconfigure the host.
pub(super) fn client() -> io::Result<PathBuf> {
    let identity = |path: PathBuf| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    let shares = |process: &Path, file: &str| {
        let current = identity(Path::new("/proc/thread-self").join(file));
        current.is_some() && current == identity(process.join(file))
    };
    let daemons: Vec<PathBuf> = fs::read_dir("/proc")?
        .flatten()
        .map(|entry| entry.path())
        .filter(|process| fs::read(process.join("comm")).is_ok_and(|name| name == b"firewalld\n"))
        .filter(|process| fs::metadata(process).is_ok_and(|directory| directory.uid() == 0))
        .filter(|process| shares(process, "root/run/dbus/system_bus_socket"))
        .collect();
    if daemons.is_empty() || !daemons.iter().all(|process| shares(process, "ns/net")) {
        return Err(io::Error::other("the firewalld of this network namespace is not on the system bus"));
    }
    program::find("firewall-cmd")
}
