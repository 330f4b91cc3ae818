//! CNI plugin executable. The runtime runs it for every pod, with parameters in environment variables.
//!
//! Protocol: the CNI specification, version 0.4.0,
//! <https://github.com/containernetworking/cni/blob/spec-v0.4.0/SPEC.md>.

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
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Default gateways of every pod.
const GATEWAY: &str = "169.254.1.1";
const IPV6_GATEWAY: &str = "fe80::1";
/// CNI error codes: invalid network configuration, and try again later.
const INVALID: u32 = 7;
const TRY_AGAIN: u32 = 11;

/// CNI parameters from the environment.
#[derive(Debug, Default)]
struct CniEnv {
    command: String,
    netns: PathBuf,
    interface: String,
    container: String,
    arguments: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NetConf {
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
#[expect(clippy::disallowed_methods, reason = "CNI passes parameters in environment variables")]
pub fn plugin() -> ExitCode {
    let var = |name: &str| std::env::var(name).unwrap_or_default();
    let env = CniEnv {
        command: var("CNI_COMMAND"),
        netns: var("CNI_NETNS").into(),
        interface: var("CNI_IFNAME"),
        container: var("CNI_CONTAINERID"),
        arguments: var("CNI_ARGS"),
    };
    let mut text = String::new();
    let _ = std::io::stdin().lock().read_to_string(&mut text);
    let (output, code) = match run(&env, &text, &send_request) {
        Ok(output) => (output, ExitCode::SUCCESS),
        Err(Failure { code, message }) => {
            (Some(json!({"cniVersion": VERSION, "code": code, "msg": message})), ExitCode::FAILURE)
        }
    };
    if let Some(output) = output {
        println!("{output}");
    }
    code
}

fn run(
    env: &CniEnv,
    settings: &str,
    send: &dyn Fn(&Path, &Request) -> std::io::Result<Reply>,
) -> Result<Option<Value>, Failure> {
    if env.command == "VERSION" {
        return Ok(Some(json!({"cniVersion": VERSION, "supportedVersions": ["0.3.0", "0.3.1", VERSION]})));
    }
    let settings: NetConf = serde_json::from_str(settings)
        .map_err(|error| Failure::invalid(format!("invalid {PLUGIN} configuration: {error}")))?;
    let pod = pod_id(env)?;
    let attach = || -> Result<Vec<IpAddr>, Failure> {
        if env.interface != "eth0" {
            return Err(Failure::invalid(format!("the pod interface must be eth0, not {:?}", env.interface)));
        }
        let request = Request::Attach { pod: pod.clone(), netns: env.netns.clone() };
        let unreachable =
            |error| format!("corten is not running or not responding at {}: {error}", settings.socket.display());
        let reply = send(&settings.socket, &request).unwrap_or_else(|error| Err(unreachable(error)));
        reply.map_err(|message| Failure { code: TRY_AGAIN, message })
    };
    match env.command.as_str() {
        "ADD" => attach().map(|addresses| Some(result(&settings.cni_version, &env.netns, &addresses))),
        // CHECK attaches again, which repairs any drift.
        "CHECK" => attach().map(|_| None),
        "DEL" => {
            // DEL must succeed when the daemon is down: the link is then removed with its namespace.
            match send(&settings.socket, &Request::Detach { pod }) {
                Ok(Err(message)) => Err(Failure { code: TRY_AGAIN, message }),
                Ok(Ok(_)) | Err(_) => Ok(None),
            }
        }
        other => Err(Failure::invalid(format!("{PLUGIN} does not support the command {other:?}"))),
    }
}

/// Returns the pod UID from `CNI_ARGS`, which Kubernetes runtimes set, or else the sandbox ID.
fn pod_id(env: &CniEnv) -> Result<String, Failure> {
    let uid = env.arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_UID="));
    let pod = uid.filter(|uid| !uid.is_empty()).unwrap_or(&env.container);
    if pod.is_empty() { Err(Failure::invalid("CNI_CONTAINERID is missing")) } else { Ok(pod.to_owned()) }
}

fn result(version: &str, netns: &Path, addresses: &[IpAddr]) -> Value {
    let describe = |ip: &IpAddr| {
        let (family, bits, all, gateway) =
            if ip.is_ipv4() { ("4", 32, "0.0.0.0/0", GATEWAY) } else { ("6", 128, "::/0", IPV6_GATEWAY) };
        let address = json!({"version": family, "address": format!("{ip}/{bits}"), "gateway": gateway, "interface": 0});
        (address, json!({"dst": all, "gw": gateway}))
    };
    let (ips, routes): (Vec<Value>, Vec<Value>) = addresses.iter().map(describe).unzip();
    json!({
        "cniVersion": if version.is_empty() { VERSION } else { version },
        "interfaces": [{"name": "eth0", "sandbox": netns}],
        "ips": ips,
        "routes": routes,
        "dns": {},
    })
}

fn send_request(socket: &Path, request: &Request) -> std::io::Result<Reply> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(format!("{}\n", serde_json::to_string(request)?).as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: &str = r#"{"cniVersion": "0.4.0", "name": "corten", "type": "corten-cni", "socket": "/s"}"#;

    fn cni_env(command: &str) -> CniEnv {
        CniEnv {
            command: command.to_owned(),
            netns: "/run/netns/cni-1".into(),
            interface: "eth0".to_owned(),
            container: "c1".to_owned(),
            arguments: "IgnoreUnknown=1;K8S_POD_NAMESPACE=demo;K8S_POD_UID=u1".to_owned(),
        }
    }

    fn daemon_down(_: &Path, _: &Request) -> std::io::Result<Reply> {
        Err(std::io::ErrorKind::NotFound.into())
    }

    #[test]
    fn pod_is_attached_by_its_uid() {
        let send = |socket: &Path, request: &Request| {
            let expected = Request::Attach { pod: "u1".to_owned(), netns: "/run/netns/cni-1".into() };
            assert_eq!((socket, request), (Path::new("/s"), &expected));
            Ok(Ok(vec!["10.42.0.5".parse().expect("an address")]))
        };
        let output = run(&cni_env("ADD"), SETTINGS, &send).ok().flatten().expect("a result");
        assert_eq!(output["ips"][0]["address"], "10.42.0.5/32");
        assert_eq!(output["interfaces"][0]["sandbox"], "/run/netns/cni-1");
        let nameless = CniEnv { arguments: String::new(), ..cni_env("ADD") };
        assert_eq!(pod_id(&nameless).ok().as_deref(), Some("c1"));
    }

    #[test]
    fn add_fails_and_del_succeeds_when_the_daemon_is_down() {
        let error = run(&cni_env("ADD"), SETTINGS, &daemon_down).expect_err("the daemon is down");
        assert!(error.code == TRY_AGAIN && error.message.contains("corten is not running"), "{}", error.message);
        assert!(run(&cni_env("DEL"), SETTINGS, &daemon_down).is_ok_and(|output| output.is_none()));
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        for (env, settings) in [
            (cni_env("DANCE"), SETTINGS),
            (cni_env("ADD"), "junk"),
            (CniEnv { interface: "net1".to_owned(), ..cni_env("ADD") }, SETTINGS),
            (CniEnv { command: "ADD".to_owned(), ..CniEnv::default() }, SETTINGS),
        ] {
            assert_eq!(run(&env, settings, &daemon_down).err().map(|error| error.code), Some(INVALID), "{env:?}");
        }
        assert!(run(&cni_env("VERSION"), "", &daemon_down).is_ok());
    }
}
