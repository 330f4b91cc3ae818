//! CNI plugin executable. The runtime runs it for every pod, with parameters in environment variables.
//!
//! Protocol: the CNI specification, version 0.4.0, <https://github.com/containernetworking/cni/blob/spec-v0.4.0/SPEC.md>.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{PLUGIN, Reply, Request, VERSION};

/// Longer than the node may take to assign its first pod IP.
const PATIENCE: Duration = Duration::from_secs(60);
/// Default gateway of every pod.
const ROUTER: &str = "169.254.1.1";
/// CNI error codes: invalid network configuration, and try again later.
const INVALID: u32 = 7;
const TRY_AGAIN: u32 = 11;

/// Returns whether this process was invoked as the plugin. `name` is `argv[0]`.
#[must_use]
pub fn is_plugin(name: Option<&OsStr>) -> bool {
    name.and_then(|name| Path::new(name).file_name()).is_some_and(|name| name == PLUGIN)
}

/// CNI parameters from the environment.
#[derive(Debug, Default)]
struct Orders {
    command: String,
    netns: PathBuf,
    interface: String,
    container: String,
    arguments: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Settings {
    #[serde(default)]
    cni_version: String,
    socket: PathBuf,
}

#[derive(Debug)]
struct Failure {
    code: u32,
    message: String,
}

impl Failure {
    fn invalid(message: impl Into<String>) -> Self {
        Self { code: INVALID, message: message.into() }
    }
}

/// Runs the CNI command given in the environment and prints the result to stdout.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "CNI passes parameters in environment variables")]
pub fn plugin() -> ExitCode {
    let given = |name: &str| std::env::var(name).unwrap_or_default();
    let orders = Orders {
        command: given("CNI_COMMAND"),
        netns: given("CNI_NETNS").into(),
        interface: given("CNI_IFNAME"),
        container: given("CNI_CONTAINERID"),
        arguments: given("CNI_ARGS"),
    };
    let mut text = String::new();
    let _ = std::io::stdin().lock().read_to_string(&mut text);
    let (answer, code) = match run(&orders, &text, &ask) {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(Failure { code, message }) => {
            (Some(json!({"cniVersion": VERSION, "code": code, "msg": message})), ExitCode::FAILURE)
        }
    };
    if let Some(answer) = answer {
        println!("{answer}");
    }
    code
}

fn run(
    orders: &Orders,
    settings: &str,
    ask: &dyn Fn(&Path, &Request) -> std::io::Result<Reply>,
) -> Result<Option<Value>, Failure> {
    if orders.command == "VERSION" {
        return Ok(Some(json!({"cniVersion": VERSION, "supportedVersions": ["0.3.0", "0.3.1", VERSION]})));
    }
    let settings: Settings =
        serde_json::from_str(settings).map_err(|error| Failure::invalid(format!("invalid {PLUGIN} configuration: {error}")))?;
    let pod = pod(orders)?;
    let attach = || -> Result<Vec<IpAddr>, Failure> {
        if orders.interface != "eth0" {
            return Err(Failure::invalid(format!("the pod interface must be eth0, not {:?}", orders.interface)));
        }
        let request = Request::Attach { pod: pod.clone(), netns: orders.netns.clone() };
        let away = |error| format!("corten is not running or not responding at {}: {error}", settings.socket.display());
        let reply = ask(&settings.socket, &request).unwrap_or_else(|error| Err(away(error)));
        reply.map_err(|message| Failure { code: TRY_AGAIN, message })
    };
    match orders.command.as_str() {
        "ADD" => attach().map(|addresses| Some(result(&settings.cni_version, &orders.netns, &addresses))),
        // CHECK attaches again, which repairs any drift.
        "CHECK" => attach().map(|_| None),
        "DEL" => {
            // DEL must succeed when the daemon is down: the link is then removed with its namespace.
            match ask(&settings.socket, &Request::Detach { pod }) {
                Ok(Err(message)) => Err(Failure { code: TRY_AGAIN, message }),
                Ok(Ok(_)) | Err(_) => Ok(None),
            }
        }
        other => Err(Failure::invalid(format!("{PLUGIN} does not support the command {other:?}"))),
    }
}

/// Returns the pod UID from `CNI_ARGS`, which Kubernetes runtimes set, or else the sandbox ID.
fn pod(orders: &Orders) -> Result<String, Failure> {
    let uid = orders.arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_UID="));
    let pod = uid.filter(|uid| !uid.is_empty()).unwrap_or(&orders.container);
    if pod.is_empty() { Err(Failure::invalid("CNI_CONTAINERID is missing")) } else { Ok(pod.to_owned()) }
}

fn result(version: &str, netns: &Path, addresses: &[IpAddr]) -> Value {
    let ips: Vec<Value> = addresses
        .iter()
        .map(|ip| {
            let (family, bits) = if ip.is_ipv4() { ("4", 32) } else { ("6", 128) };
            json!({"version": family, "address": format!("{ip}/{bits}"), "gateway": ROUTER, "interface": 0})
        })
        .collect();
    json!({
        "cniVersion": if version.is_empty() { VERSION } else { version },
        "interfaces": [{"name": "eth0", "sandbox": netns}],
        "ips": ips,
        "routes": [{"dst": "0.0.0.0/0", "gw": ROUTER}],
        "dns": {},
    })
}

fn ask(socket: &Path, request: &Request) -> std::io::Result<Reply> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(format!("{}\n", serde_json::to_string(request)?).as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: &str = r#"{"cniVersion": "0.4.0", "name": "corten", "type": "corten-cni", "socket": "/s"}"#;

    fn orders(command: &str) -> Orders {
        Orders {
            command: command.to_owned(),
            netns: "/run/netns/cni-1".into(),
            interface: "eth0".to_owned(),
            container: "c1".to_owned(),
            arguments: "IgnoreUnknown=1;K8S_POD_NAMESPACE=demo;K8S_POD_UID=u1".to_owned(),
        }
    }

    fn away(_: &Path, _: &Request) -> std::io::Result<Reply> {
        Err(std::io::ErrorKind::NotFound.into())
    }

    #[test]
    fn a_pod_is_connected_by_its_uid() {
        let ask = |socket: &Path, request: &Request| {
            let wanted = Request::Attach { pod: "u1".to_owned(), netns: "/run/netns/cni-1".into() };
            assert_eq!((socket, request), (Path::new("/s"), &wanted));
            Ok(Ok(vec!["10.42.0.5".parse().expect("an address")]))
        };
        let answer = run(&orders("ADD"), SETTINGS, &ask).ok().flatten().expect("a result");
        assert_eq!(answer["ips"][0]["address"], "10.42.0.5/32");
        assert_eq!(answer["interfaces"][0]["sandbox"], "/run/netns/cni-1");
        let nameless = Orders { arguments: String::new(), ..orders("ADD") };
        assert_eq!(pod(&nameless).ok().as_deref(), Some("c1"));
    }

    #[test]
    fn without_corten_pods_can_go_but_not_come() {
        let error = run(&orders("ADD"), SETTINGS, &away).expect_err("the daemon is down");
        assert!(error.code == TRY_AGAIN && error.message.contains("corten is not running"), "{}", error.message);
        assert!(run(&orders("DEL"), SETTINGS, &away).is_ok_and(|answer| answer.is_none()));
    }

    #[test]
    fn strange_orders_are_refused() {
        for (orders, settings) in [
            (orders("DANCE"), SETTINGS),
            (orders("ADD"), "junk"),
            (Orders { interface: "net1".to_owned(), ..orders("ADD") }, SETTINGS),
            (Orders { command: "ADD".to_owned(), ..Orders::default() }, SETTINGS),
        ] {
            assert_eq!(run(&orders, settings, &away).err().map(|error| error.code), Some(INVALID), "{orders:?}");
        }
        assert!(run(&orders("VERSION"), "", &away).is_ok());
    }

    #[test]
    fn the_program_is_a_plugin_by_its_name() {
        let is = |name: &str| is_plugin(Some(OsStr::new(name)));
        assert!(is("/opt/cni/bin/corten-cni") && is("corten-cni"));
        assert!(!is("corten") && !is("/x/corten-cni/corten") && !is_plugin(None));
    }
}
