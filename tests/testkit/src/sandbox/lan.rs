//! Several sandboxes on one bridge, as the machines of a cluster.

use anyhow::Result;

use super::{ADDRESS, Sandbox};

const ADDRESSES: [&str; 4] = [ADDRESS, "172.30.0.2", "172.30.0.3", "172.30.0.4"];
const OUTSIDE_ADDRESS: &str = "172.30.0.254";

/// Machines on the network 172.30.0.0/24, which has no route out.
pub struct Lan {
    /// The machines, with nodes named from `node-1`. The first is the server.
    pub hosts: Vec<Sandbox>,
    /// A client that is not part of the cluster. Its network namespace has the bridge.
    pub outside: Sandbox,
}

impl Lan {
    /// Creates up to four machines; `None` as in [`Sandbox::new`].
    #[must_use]
    pub fn new(hosts: usize) -> Option<Self> {
        let hosts = ADDRESSES[..hosts].iter().map(|_| Sandbox::new()).collect::<Option<_>>()?;
        let mut lan = Self { hosts, outside: Sandbox::new()? };
        match lan.connect() {
            Ok(()) => Some(lan),
            Err(error) => panic!("cannot connect the sandboxes: {error:#}"),
        }
    }

    fn connect(&mut self) -> Result<()> {
        self.outside.address = OUTSIDE_ADDRESS;
        let bridge = format!("link del eth0\nlink add lan up type bridge\naddr add {OUTSIDE_ADDRESS}/24 dev lan\n");
        // A fixed address, because a bridge otherwise takes that of a port, and changes it when the port leaves.
        ip(&self.outside, &format!("{bridge}link set lan address 02:00:00:00:00:fe"))?;
        for (index, (host, address)) in self.hosts.iter_mut().zip(ADDRESSES).enumerate() {
            (host.address, host.node_name) = (address, format!("node-{}", index + 1));
            let peer = format!("peer name port{index} netns {}", self.outside.name);
            ip(host, &format!("link del eth0\nlink add eth0 up type veth {peer}\naddr add {address}/24 dev eth0"))?;
            ip(&self.outside, &format!("link set port{index} master lan up"))?;
        }
        Ok(())
    }

    /// Returns the first machine.
    #[must_use]
    pub fn server(&self) -> &Sandbox {
        &self.hosts[0]
    }

    /// Starts the server with these additional options, and joins all other machines.
    pub fn start(&self, server_options: &[&str]) -> Result<()> {
        self.server().up().args(["--detach"]).args(server_options).timeout(super::START_TIMEOUT).run()?;
        self.hosts[1..].iter().try_for_each(|host| self.join(host).map(drop))
    }

    /// Joins a machine with a new token, and waits until its node is Ready. Returns the command's output.
    pub fn join(&self, host: &Sandbox) -> Result<String> {
        let token = self.server().token(["create"]).run()?;
        host.join(&self.server().url()).args(["--token", token.trim()]).run()
    }

    /// Drops all packets from and to a machine. Its link stays up.
    pub fn partition(&self, host: usize) -> Result<()> {
        ip(&self.outside, &format!("link set port{host} nomaster"))
    }

    /// Ends a partition.
    pub fn heal(&self, host: usize) -> Result<()> {
        ip(&self.outside, &format!("link set port{host} master lan"))
    }
}

fn ip(sandbox: &Sandbox, commands: &str) -> Result<()> {
    sandbox.inside(["ip", "-batch", "-"]).input(format!("{commands}\n")).run().map(drop)
}
