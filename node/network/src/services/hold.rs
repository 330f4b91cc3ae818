//! Holds new TCP connections to a Service while its pods are replaced, instead of refusing them.
//!
//! Their first packets wait in a netfilter queue, before connection tracking and NAT. Once the service rules lead to a
//! new pod, the packets continue, so a client need not wait for its next retransmission. The table exists only while a
//! Service is held, and lets packets pass when this process is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use corten_client::Key;
use tokio::time::Instant;

use crate::IpFamily;
use crate::family::single;
use crate::netlink::{Batch, Socket, first_error};
use crate::nftables::expressions::{REGISTER, Rule};
use crate::nftables::{DELETE_RULE, Transaction};
use crate::service_cache::{Protocol, Service, ServiceCache};

/// The longest hold.
const LIMIT: Duration = Duration::from_secs(60);
/// Limit for the queued packets. Further ones are dropped, and their clients send them again.
const MAX_PACKETS: u32 = 4096;
const TABLE: &str = "corten-hold";
const CHAINS: [(&str, i32); 2] = [("prerouting", libc::NF_INET_PRE_ROUTING), ("output", libc::NF_INET_LOCAL_OUT)];
/// Before connection tracking.
const PRIORITY: i32 = -310;
const QUEUE: u16 = 0x636f;
const QUEUE_SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_QUEUE as u16) << 8;

/// Held destinations. No address stands for those of this node, and no port for all.
pub(super) type Destinations = BTreeSet<(Option<IpAddr>, Option<u16>)>;

/// Decides which Services are held. Pure.
#[derive(Default)]
pub(super) struct Holds {
    /// The replaced pods of each Service that names any, and the end of its hold; `None` once that is over.
    services: BTreeMap<Key, (Vec<String>, Option<Instant>)>,
}

impl Holds {
    pub(super) fn plan(&mut self, cache: &ServiceCache, now: Instant) -> Destinations {
        let mut known = std::mem::take(&mut self.services);
        let mut destinations = Destinations::new();
        for (key, service) in cache.replacing() {
            let same = known.remove(key).filter(|(pods, _)| *pods == service.replaced_pods);
            let (pods, end) = same.unwrap_or_else(|| (service.replaced_pods.clone(), Some(now + LIMIT)));
            let mut ready = cache.slices(key).flat_map(|slice| &slice.endpoints).filter(|endpoint| endpoint.ready);
            let has_successor = ready.any(|it| pods.iter().all(|pod| it.pod.as_deref() != Some(pod)));
            let end = end.filter(|end| now < *end && !has_successor);
            destinations.extend(end.iter().flat_map(|_| of_service(service)));
            self.services.insert(key.clone(), (pods, end));
        }
        destinations
    }

    /// Returns when the first hold expires.
    pub(super) fn next_end(&self) -> Option<Instant> {
        self.services.values().filter_map(|(_, end)| *end).min()
    }
}

fn of_service(service: &Service) -> Destinations {
    let mut all = Destinations::from_iter(service.cluster_ip(IpFamily::V4).map(|address| (Some(address), None)));
    for port in service.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
        all.extend(port.node_port.map(|number| (None, Some(number))));
        // Another node holds the connections to its own address.
        all.extend(
            (!service.balancer_ips.is_empty()).then_some((service.pool_address.map(IpAddr::V4), Some(port.port))),
        );
    }
    all
}

/// The table and the queue.
#[derive(Default)]
pub(super) struct Queue {
    held: Destinations,
    /// Bound to the queue while anything is held.
    socket: Option<Socket>,
}

impl Queue {
    /// Holds these destinations, and releases the others. Blocks.
    pub(super) fn set(&mut self, wanted: Destinations) -> io::Result<()> {
        if wanted == self.held {
            return Ok(());
        }
        self.held = wanted;
        let socket = self.socket.take().map_or_else(bind, Ok)?;
        let rules = Socket::netfilter_unreported()?;
        // Kernels have one of the two expressions, or both.
        write(&rules, &self.held, queue_natively).or_else(|_| write(&rules, &self.held, queue_with_xtables))?;
        release(&socket)?;
        if self.held.is_empty() {
            // Only now, because removing a chain drops the queued packets.
            delete(&rules)?;
        } else {
            self.socket = Some(socket);
        }
        Ok(())
    }
}

/// Removes the table, if it exists.
pub(super) fn delete(socket: &Socket) -> io::Result<()> {
    Transaction::deleting(IpFamily::V4, TABLE).commit(socket)
}

fn write(socket: &Socket, held: &Destinations, queue: fn(&mut Rule<'_, '_>)) -> io::Result<()> {
    const FLAGS_OFFSET: u32 = 13;
    const SYN: u8 = 0x02;
    const ACK: u8 = 0x10;
    let mut table = Transaction::new(IpFamily::V4, TABLE);
    table.create();
    for (chain, hook) in CHAINS {
        table.chain(chain, "filter", hook, PRIORITY);
        table.push(DELETE_RULE, 0, |a| a.text(2, chain));
        for (address, port) in held {
            table.rule(chain, |rule| {
                rule.protocol_is(Protocol::Tcp);
                rule.payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32, FLAGS_OFFSET, 1, REGISTER);
                rule.bitwise(REGISTER, &[SYN | ACK, 0, 0, 0], &[0; 4]);
                rule.compare(REGISTER, true, &[SYN]);
                port.iter().for_each(|port| rule.destination_port_is(*port));
                match address {
                    Some(address) => rule.destination_in(single(*address), true),
                    None => rule.destination_is_local(true),
                }
                queue(rule);
            });
        }
    }
    table.commit(socket)
}

/// The flag that accepts a packet if no process is bound to the queue.
const BYPASS: u16 = 1;

fn queue_natively(rule: &mut Rule<'_, '_>) {
    rule.expression("queue", |a| {
        a.put(1, &QUEUE.to_be_bytes());
        a.put(3, &BYPASS.to_be_bytes());
    });
}

fn queue_with_xtables(rule: &mut Rule<'_, '_>) {
    rule.expression("target", |a| {
        a.text(1, "NFQUEUE");
        a.number_be(2, 3);
        // The first queue, the number of queues, the flags and padding.
        a.put(3, &[QUEUE, 1, BYPASS, 0].map(u16::to_ne_bytes).concat());
    });
}

fn queue_header() -> [u8; 4] {
    let [high, low] = QUEUE.to_be_bytes();
    [0, 0, high, low]
}

/// The socket is never read. Its buffer has room for the notices of all packets, which carry no data.
fn bind() -> io::Result<Socket> {
    let socket = Socket::netfilter()?;
    let mut batch = Batch::default();
    let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
    batch.push(QUEUE_SUBSYSTEM | libc::NFQNL_MSG_CONFIG as u16, flags, &queue_header(), |a| {
        a.put(libc::NFQA_CFG_CMD as u16, &[libc::NFQNL_CFG_CMD_BIND as u8, 0, 0, 0]);
        a.put(libc::NFQA_CFG_PARAMS as u16, &[0, 0, 0, 0, libc::NFQNL_COPY_META as u8]);
        a.number_be(libc::NFQA_CFG_QUEUE_MAXLEN as u16, MAX_PACKETS);
    });
    first_error(socket.call(&batch)?, &[]).map(|()| socket)
}

/// Sends all queued packets through the table again, which queues those that are still held.
fn release(socket: &Socket) -> io::Result<()> {
    // A verdict covers the IDs up to its own, in serial number arithmetic. They count from 1.
    const LAST_ID: u32 = i32::MAX.unsigned_abs();
    let mut batch = Batch::default();
    let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
    batch.push(QUEUE_SUBSYSTEM | libc::NFQNL_MSG_VERDICT_BATCH as u16, flags, &queue_header(), |a| {
        a.put(libc::NFQA_VERDICT_HDR as u16, &[libc::NF_REPEAT as u32, LAST_ID].map(u32::to_be_bytes).concat());
    });
    first_error(socket.call(&batch)?, &[rustix::io::Errno::NOENT])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_hold_ends_for_good_with_a_new_pod_or_at_its_limit() {
        let mut cache = ServiceCache::default();
        let mut update = |replaced: &str, ready: &str| {
            let metadata =
                json!({"namespace": "a", "name": "db", "annotations": {"compose.corten.dev/replaced-pods": replaced}});
            let service = json!({"metadata": metadata, "spec": {"clusterIP": "10.43.0.5"}});
            cache.set_service(None, Some(&serde_json::from_value(service).unwrap()));
            let labels = json!({"kubernetes.io/service-name": "db", "compose.corten.dev/project": "a"});
            let endpoints = Vec::from_iter(
                ready.split_terminator(',').map(|pod| json!({"addresses": ["10.42.0.2"], "targetRef": {"name": pod}})),
            );
            let metadata = json!({"namespace": "a", "name": "db-1", "labels": labels});
            let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints});
            cache.set_slice(None, Some(&serde_json::from_value(slice).unwrap()));
            cache.entry(Key::new("a", "db"))
        };
        let start = Instant::now();
        let mut holds = Holds::default();
        for (replaced, ready, seconds, is_held) in [
            ("old", "old", 0, true),
            ("old", "", 1, true),
            ("old", "new", 2, false),
            ("old", "", 3, false),
            ("new", "", 4, true),
            ("new", "", 64, false),
        ] {
            let mut view = ServiceCache::default();
            view.set_entry(update(replaced, ready));
            let held = holds.plan(&view, start + Duration::from_secs(seconds));
            assert_eq!(!held.is_empty(), is_held, "{replaced} {ready} {seconds}");
        }
    }
}
