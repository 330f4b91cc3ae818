//! A tunnel between two machines that is set up with the standard tools, as the peer of an overlay.

use anyhow::Result;
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::{Background, Program, Sandbox, eventually};

const ADDRESSES: [&str; 2] = ["192.168.200.1", "192.168.200.2"];
const PORT: u16 = 51_820;

pub(super) struct Tunnel {
    /// The first machine's address in it.
    pub(super) address: &'static str,
    _processes: Vec<Background>,
}

impl Tunnel {
    /// The peer of `host-gw` is the bare link.
    pub(super) fn set_up(overlay: &str, hosts: [&Sandbox; 2]) -> Result<Self> {
        let mut processes = Vec::new();
        match overlay {
            "vxlan" => {
                for (host, other) in [(hosts[0], hosts[1]), (hosts[1], hosts[0])] {
                    let remote = other.address();
                    sh(host, &format!("ip link add manual type vxlan id 1 dev eth0 remote {remote} dstport {PORT}"))?;
                }
            }
            "wireguard" => processes = wireguard(hosts)?,
            _ => return Ok(Self { address: hosts[0].address(), _processes: processes }),
        }
        for (host, address) in hosts.into_iter().zip(ADDRESSES) {
            sh(host, &format!("ip address add {address}/24 dev manual && ip link set manual up"))?;
        }
        Ok(Self { address: ADDRESSES[0], _processes: processes })
    }
}

/// Uses the kernel if it can, as the overlay does, and wireguard-go otherwise.
fn wireguard(hosts: [&Sandbox; 2]) -> Result<Vec<Background>> {
    // Each process gets its own directory for the control socket. Debian 12 names the program `wireguard`.
    const USERSPACE: &str = "mount -t tmpfs none /run && exec $(command -v wireguard-go || echo wireguard) -f manual";
    let keys = [Program::new(["wg", "genkey"]).run()?, Program::new(["wg", "genkey"]).run()?];
    let mut processes = Vec::new();
    for (this, other) in [(0, 1), (1, 0)] {
        let host = hosts[this];
        let mut pid = std::process::id();
        if sh(host, "ip link add manual type wireguard").is_err() {
            let program = host.inside(["unshare", "--mount", "sh", "-c", USERSPACE]);
            let process = host.in_background(&program, &host.dir().join("wireguard.log"))?;
            pid = process.pid();
            processes.push(process);
        }
        let public = Program::new(["wg", "pubkey"]).input(&keys[other]).run()?;
        let configure = format!(
            "nsenter -t {pid} -m wg set manual listen-port {PORT} private-key /dev/stdin \
             peer {public} endpoint {}:{PORT} allowed-ips {}",
            hosts[other].address(),
            ADDRESSES[other]
        );
        eventually("WireGuard is configured", TIMEOUT, || {
            host.inside(configure.split_whitespace()).input(&keys[this]).run()
        })?;
    }
    Ok(processes)
}

fn sh(host: &Sandbox, script: &str) -> Result<String> {
    host.inside(["sh", "-c", script]).run()
}
