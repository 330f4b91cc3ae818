//! Several sandboxes on one bridge, as the machines of a cluster.

use anyhow::Result;

use super::{ADDRESS, Sandbox};

const ADDRESSES: [&str; 6] = [ADDRESS, "172.30.0.2", "172.30.0.3", "172.30.0.4", "172.30.0.5", "172.30.0.6"];
const OUTSIDE_ADDRESS: &str = "172.30.0.254";
/// The nftables table, in the receiving machine's namespace, that drops packets.
const FAULTS: &str = "inet lan-faults";

/// Machines on the network 172.30.0.0/24, which has no route out.
pub struct Lan {
    /// The machines, with nodes named from `node-1`. The first creates the cluster.
    pub hosts: Vec<Sandbox>,
    /// A client that is not part of the cluster. Its network namespace has the bridge.
    pub outside: Sandbox,
}

impl Lan {
    /// Creates up to six machines; `None` as in [`Sandbox::new`].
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

    /// Starts the first machine with these additional options, and joins the next ones until there are `count` servers.
    pub fn start_servers(&self, count: usize, options: &[&str]) -> Result<()> {
        self.server().up().args(["--detach"]).args(options).timeout(super::START_TIMEOUT).run()?;
        self.hosts[1..count].iter().try_for_each(|host| self.join_server(host).map(drop))
    }

    /// Joins a machine as a server through the first one, and waits until its node is Ready. Returns the command's
    /// output.
    pub fn join_server(&self, host: &Sandbox) -> Result<String> {
        host.join_as_server(self.server())?.run()
    }

    /// Hands a machine's address and port to a virtual machine in its namespace, which connects to the device `tap`.
    pub fn attach_tap(&self, host: usize) -> Result<()> {
        let bridge = "link add guest up type bridge\ntuntap add tap mode tap\nlink set tap master guest up";
        ip(&self.hosts[host], &format!("addr flush dev eth0\n{bridge}\nlink set eth0 master guest"))
    }

    /// Gives a machine another address of the network.
    pub fn renumber(&mut self, host: usize, address: &'static str) -> Result<()> {
        let old = std::mem::replace(&mut self.hosts[host].address, address);
        ip(&self.hosts[host], &format!("addr del {old}/24 dev eth0\naddr add {address}/24 dev eth0"))
    }

    /// Drops the packets that one machine sends to another. The opposite direction still works.
    pub fn block(&self, from: usize, to: usize) -> Result<()> {
        self.drop_matching(from, to, "")
    }

    /// Blocks the TCP connections from one machine to a port of another, which can still connect to the first.
    pub fn block_port(&self, from: usize, to: usize, port: u16) -> Result<()> {
        self.drop_matching(from, to, &format!("tcp dport {port}"))
    }

    /// Drops all packets between a machine and the other machines. [`Lan::outside`] still reaches it.
    pub fn isolate(&self, host: usize) -> Result<()> {
        self.others(host).try_for_each(|other| self.block(host, other).and_then(|()| self.block(other, host)))
    }

    /// Limits what a machine receives from each other machine, so that it lags. [`Lan::outside`] is not affected.
    pub fn throttle(&self, host: usize, kib_per_second: u32) -> Result<()> {
        let limit = format!("limit rate over {kib_per_second} kbytes/second");
        self.others(host).try_for_each(|other| self.drop_matching(other, host, &limit))
    }

    /// Drops the packets between all machines that match an nftables expression. [`Lan::outside`] is not affected.
    pub fn drop_everywhere(&self, condition: &str) -> Result<()> {
        (0..self.hosts.len())
            .try_for_each(|to| self.others(to).try_for_each(|it| self.drop_matching(it, to, condition)))
    }

    /// Ends every [`Lan::block`], [`Lan::block_port`], [`Lan::isolate`], [`Lan::throttle`] and [`Lan::drop_everywhere`].
    pub fn unblock_all(&self) -> Result<()> {
        self.hosts.iter().try_for_each(|host| nft(host, &format!("add table {FAULTS}\ndelete table {FAULTS}")))
    }

    fn others(&self, host: usize) -> impl Iterator<Item = usize> {
        (0..self.hosts.len()).filter(move |other| *other != host)
    }

    /// Drops at the receiver, because a sender would get an error from the kernel instead of silence.
    fn drop_matching(&self, from: usize, to: usize, condition: &str) -> Result<()> {
        let chain = format!("add chain {FAULTS} input {{ type filter hook prerouting priority raw; }}");
        let rule = format!("add rule {FAULTS} input ip saddr {} {condition} drop", self.hosts[from].address);
        nft(&self.hosts[to], &format!("add table {FAULTS}\n{chain}\n{rule}"))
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

pub(super) fn ip(sandbox: &Sandbox, commands: &str) -> Result<()> {
    sandbox.inside(["ip", "-batch", "-"]).input(format!("{commands}\n")).run().map(drop)
}

pub(super) fn nft(sandbox: &Sandbox, commands: &str) -> Result<()> {
    sandbox.inside(["nft", "-f", "-"]).input(format!("{commands}\n")).run().map(drop)
}
