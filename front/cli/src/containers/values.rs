//! Option values in the syntax of the docker CLI.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

/// The options that set environment variables.
#[derive(clap::Args)]
pub(super) struct Environment {
    /// Set an environment variable; without a value, pass on this shell's
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Read environment variables from a file, one on each line
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
}

impl Environment {
    /// Returns the variables of the files, then those of `--env`. A name without a value unsets the variable.
    pub(super) fn variables(&self) -> Result<Vec<String>> {
        let mut variables = Vec::new();
        for path in &self.env_file {
            let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
            for (index, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim_start).enumerate() {
                if line.is_empty() || line.starts_with('#') {
                    continue;
                }
                let name = line.split('=').next().unwrap_or_default();
                let is_valid = !name.is_empty() && !name.contains(char::is_whitespace);
                ensure!(is_valid, "{}:{}: invalid variable name {name:?}", path.display(), index + 1);
                variables.extend(with_value(line));
            }
        }
        for variable in &self.env {
            ensure!(!variable.is_empty() && !variable.starts_with('='), "invalid environment variable: it has no name");
            variables.push(with_value(variable).unwrap_or_else(|| variable.clone()));
        }
        Ok(variables)
    }
}

/// Completes `NAME` from this process's environment.
fn with_value(variable: &str) -> Option<String> {
    if variable.contains('=') {
        return Some(variable.to_owned());
    }
    Some(format!("{variable}={}", std::env::var_os(variable)?.to_string_lossy()))
}

/// The container ports of one `--publish`, each with its host binding.
#[derive(Clone, Debug)]
pub(super) struct Ports(pub(super) Vec<(String, Value)>);

/// Parses `[[ADDRESS:][HOST_PORT]:]PORT[/PROTOCOL]`, where ports may be ranges.
pub(super) fn ports(text: &str) -> Result<Ports, String> {
    let (text, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err(format!("invalid protocol {protocol:?}: use tcp or udp"));
    }
    let mut parts = text.rsplitn(3, ':');
    let mut next = || parts.next().unwrap_or_default();
    let (container, host, address) = (port_range(next())?, next(), next().trim_matches(['[', ']']));
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(format!("invalid IP address {address:?}"));
    }
    let host_ports: Vec<String> = match (!host.is_empty()).then(|| port_range(host)).transpose()? {
        Some(range) if range.len() == container.len() => range.map(|port| port.to_string()).collect(),
        Some(_) if container.len() > 1 => return Err("the port ranges have different lengths".to_owned()),
        _ => vec![host.to_owned(); container.len()],
    };
    let binding = |(port, host)| (format!("{port}/{protocol}"), json!({"HostIp": address, "HostPort": host}));
    Ok(Ports(container.zip(host_ports).map(binding).collect()))
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok().zip(last.parse().ok()).map(|(first, last)| first..=last);
    range.filter(|range| !range.is_empty()).ok_or_else(|| format!("invalid port {text:?}"))
}

/// Parses a size such as `512m` or `1.5GiB`. All units are binary.
pub(super) fn memory(text: &str) -> Result<u64, String> {
    corten_base::size::parse_binary(text).ok_or("expected a size such as 512m".into())
}

/// Parses a number of CPUs into billionths.
pub(super) fn nano_cpus(text: &str) -> Result<u64, String> {
    let billionths = text.parse::<f64>().ok().map(|cpus| cpus * 1e9);
    let billionths = billionths.filter(|value| (0.0..i64::MAX as f64).contains(value));
    billionths.map(|value| value.round() as u64).ok_or("expected a number such as 1.5".into())
}

/// Parses `NAME[:MAX_RETRIES]`.
pub(super) fn restart_policy(text: &str) -> Result<Value, String> {
    let (name, retries) = text.split_once(':').unwrap_or((text, "0"));
    let retries: u32 = retries.parse().map_err(|_| "the maximum retry count must be a number".to_owned())?;
    Ok(json!({"Name": name, "MaximumRetryCount": retries}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_parsed_like_dockers() {
        for (text, expected) in [
            ("80", ": 80/tcp"),
            ("8080:80/UDP", ":8080 80/udp"),
            ("127.0.0.1::80", "127.0.0.1: 80/tcp"),
            ("[::1]:1-2:3-4", "::1:1 3/tcp, ::1:2 4/tcp"),
            ("1-9:80", ":1-9 80/tcp"),
            ("1-9:80-81", "the port ranges have different lengths"),
            ("host:1:2", "invalid IP address \"host\""),
            ("70000", "invalid port \"70000\""),
            ("80/icmp", "invalid protocol \"icmp\": use tcp or udp"),
        ] {
            let show = |(port, host): &(String, Value)| format!("{}:{} {port}", host["HostIp"], host["HostPort"]);
            let found =
                ports(text).map(|ports| ports.0.iter().map(show).collect::<Vec<_>>().join(", ").replace('"', ""));
            assert_eq!(found.unwrap_or_else(|error| error), expected);
        }
    }

    #[test]
    fn sizes_are_binary() {
        assert_eq!(["7", "1k", "64MB", "1.5GiB"].map(memory), [7, 1 << 10, 64 << 20, 3 << 29].map(Ok));
        assert!(["", "-1", "1x", "m", "inf", "1e30"].iter().all(|text| memory(text).is_err()));
    }
}
