//! Parsers and types of single option values.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use corten_api::node_network::{is_link_local, is_unicast};
use corten_api::quantity::Quantity;
use ipnet::IpNet;

use crate::identity::check_node_name;

/// Values of `--cpu-manager-policy`.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
#[expect(missing_docs, reason = "comments would become help text")]
pub enum CpuManagerPolicy {
    #[default]
    None,
    Static,
}

/// Values of `--memory-reservation-policy`, spelled as in the kubelet configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "comments would become help text")]
pub enum MemoryReservationPolicy {
    #[default]
    #[value(name = "None")]
    None,
    #[value(name = "TieredReservation")]
    Tiered,
}

/// Shutdown grace period for a pod priority, written as `PRIORITY=SECONDS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShutdownGrace {
    /// The lowest priority that it applies to.
    pub priority: i32,
    /// Its length.
    pub seconds: u32,
}

impl FromStr for ShutdownGrace {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').and_then(|(priority, seconds)| {
            Some(Self { priority: priority.trim().parse().ok()?, seconds: seconds.trim().parse().ok()? })
        });
        parts.ok_or_else(|| "it must be a priority and seconds, such as 0=20".to_owned())
    }
}

pub(super) fn history_size(text: &str) -> Result<u64, String> {
    // Each of the journal's two parts must hold a change of the largest object.
    zero_or_at_least(16, text)
}

pub(super) fn metrics_history_size(text: &str) -> Result<u64, String> {
    zero_or_at_least(1, text)
}

fn zero_or_at_least(mebibytes: u64, text: &str) -> Result<u64, String> {
    let size = bytes(text)?.filter(|size| *size == 0 || *size >= mebibytes << 20);
    size.ok_or_else(|| format!("it must be 0 or at least {mebibytes}Mi"))
}

/// Returns `None` for a negative quantity.
fn bytes(text: &str) -> Result<Option<u64>, String> {
    Ok(u64::try_from(text.parse::<Quantity>().map_err(|error| error.to_string())?.units()).ok())
}

pub(super) fn saved_option(text: &str) -> Result<String, &'static str> {
    let is_saved = super::find(text).is_some_and(|option| option.policy.is_saved());
    is_saved.then(|| text.to_owned()).ok_or("expected the name of an option whose value is saved, such as tls-san")
}

pub(super) fn subject_alt_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim().trim_end_matches('.').to_ascii_lowercase();
    let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_dns_name = !is_numeric && check_node_name(name.strip_prefix("*.").unwrap_or(&name)).is_ok();
    if is_dns_name || name.parse::<IpAddr>().is_ok() {
        return Ok(name);
    }
    Err("expected a DNS name or an IP address, without a scheme or port")
}

pub(super) fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.strip_prefix("https://").unwrap_or(text).parse::<SocketAddr>().ok();
    address.filter(|address| address.port() != 0).ok_or("expected an IP address and a port, such as 127.0.0.1:2379")
}

pub(super) fn unicast_address(text: &str) -> Result<Ipv4Addr, &'static str> {
    let address = text.parse::<Ipv4Addr>().ok().filter(|address| is_unicast(*address));
    address.ok_or("expected one IPv4 address that other machines can reach, such as 203.0.113.7")
}

pub(super) fn node_address(text: &str) -> Result<IpAddr, &'static str> {
    let is_usable = |address: &IpAddr| address.is_ipv4() || is_unicast(*address) && !is_link_local(*address);
    let address = text.trim().parse().ok().map(|address: IpAddr| address.to_canonical()).filter(is_usable);
    address.ok_or("expected an IPv4 address, or an IPv6 address that other machines can reach")
}

pub(super) fn bind_address(text: &str) -> Result<Ipv4Addr, &'static str> {
    match text {
        "0.0.0.0" => Ok(Ipv4Addr::UNSPECIFIED),
        _ => unicast_address(text)
            .map_err(|_| "expected 0.0.0.0, which includes IPv6 in a dual-stack cluster, or an IPv4 address that pods and other nodes can reach"),
    }
}

pub(super) fn site(text: &str) -> Result<String, &'static str> {
    match text.len() {
        0 => Ok(String::new()),
        1..=crate::identity::MAX_SITE_LENGTH => crate::identity::check_node_name(text).map(|()| text.to_owned()),
        _ => Err("it is longer than 63 characters"),
    }
}

pub(super) fn email(text: &str) -> Result<String, &'static str> {
    let is_valid = text.split_once('@').is_some_and(|(user, domain)| !user.is_empty() && domain.contains('.'));
    if is_valid && !text.contains([' ', ',', ':']) { Ok(text.to_owned()) } else { Err("expected one email address") }
}

pub(super) fn object_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    let is_valid = corten_api::names::is_object_name(name);
    is_valid.then(|| name.to_owned()).ok_or("expected a name with lowercase letters, digits, dashes and dots")
}

pub(super) fn namespaced_name(text: &str) -> Result<String, &'static str> {
    let (namespace, name) = text.split_once('/').ok_or("expected NAMESPACE/NAME")?;
    Ok(format!("{}/{}", object_name(namespace)?, object_name(name)?))
}

pub(super) fn network(text: &str) -> Result<IpNet, &'static str> {
    let text = text.trim();
    text.parse().or_else(|_| text.parse::<IpAddr>().map(Into::into)).map_err(|_| "expected an address or a CIDR")
}

pub(super) fn required_claim(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected CLAIM=VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

pub(super) fn interval(text: &str) -> Result<Duration, String> {
    let interval = corten_base::duration::parse_option(text)?;
    let is_valid = interval.is_zero() || interval.as_secs() > 0;
    is_valid.then_some(interval).ok_or_else(|| "it must be at least 1s, or 0".to_owned())
}

pub(super) fn pause(text: &str) -> Result<Duration, String> {
    let max = corten_base::pause::MAX_DURATION;
    let pause = corten_base::duration::parse_option(text)?;
    (pause <= max).then_some(pause).ok_or_else(|| format!("it must be at most {}s", max.as_secs()))
}

pub(super) fn s3_endpoint(text: &str) -> Result<String, &'static str> {
    let is_valid = text.parse::<http::Uri>().is_ok_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none() && !text.contains('@')
    });
    is_valid.then(|| text.to_owned()).ok_or("expected http://HOST[:PORT] or https://HOST[:PORT]")
}

pub(super) fn s3_region(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    is_valid.then(|| text.to_owned()).ok_or("expected a name such as eu-west-1")
}

pub(super) fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor| *factor > 0.0 && *factor <= 1.0);
    factor.ok_or_else(|| "it must be more than 0 and at most 1".to_owned())
}

pub(super) fn size(text: &str) -> Result<u64, String> {
    // With a smaller limit, every long log line would start a new file.
    const MIN_BYTES: u64 = 64 << 10;
    let size = bytes(text)?.filter(|size| *size >= MIN_BYTES);
    size.ok_or_else(|| format!("it must be at least {}Ki", MIN_BYTES >> 10))
}

pub(super) fn log_archive_size(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { size(text).map_err(|why| format!("{why}; 0 disables the archive")) }
}

/// Parses an endpoint, either `unix:///run/containerd/containerd.sock` or a plain path, into a socket path.
pub(super) fn runtime_endpoint(endpoint: &str) -> Result<PathBuf, String> {
    let path = Path::new(endpoint.strip_prefix("unix://").unwrap_or(endpoint));
    if path.is_absolute() && path.file_name().is_some() {
        return Ok(path.to_owned());
    }
    Err("expected a Unix socket, such as unix:///run/containerd/containerd.sock".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_alt_names_are_normalized_and_validated() {
        for (text, name) in [(" K8s.Team.test.", "k8s.team.test"), ("*.a.test", "*.a.test"), ("fd00::1", "fd00::1")] {
            assert_eq!(subject_alt_name(text).as_deref(), Ok(name));
        }
        for text in ["", "https://a.test", "a.test:6443", "10.0.0.300", "a b", "*"] {
            assert!(subject_alt_name(text).is_err(), "{text}");
        }
    }

    #[test]
    fn parses_shutdown_grace_periods() {
        let grace = |priority, seconds| Ok(ShutdownGrace { priority, seconds });
        assert_eq!(["0=20", "-5=1"].map(str::parse), [grace(0, 20), grace(-5, 1)]);
        for wrong in ["", "20", "0=", "=1", "0=-1", "0=1s"] {
            assert!(wrong.parse::<ShutdownGrace>().is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn endpoints_are_sockets() {
        let path = Ok(PathBuf::from("/run/a.sock"));
        assert_eq!([runtime_endpoint("unix:///run/a.sock"), runtime_endpoint("/run/a.sock")], [path.clone(), path]);
        for wrong in ["", "unix://", "unix://a.sock", "tcp://127.0.0.1:1", "a.sock", "/"] {
            assert!(runtime_endpoint(wrong).is_err(), "{wrong:?}");
        }
    }
}
