//! Exempts the cluster's own connections from the service rules.
//!
//! The exemptions depend only on the configuration, so a starting node can add them to the table of its predecessor.
//! It could not otherwise replace a rule that cuts it off from the API.

use std::net::IpAddr;

use super::encode::{RuleConfig, load_frontend};
use super::tables::SetId;
use crate::family::single;
use crate::nftables::Transaction;
use crate::nftables::expressions::Verdict;
use crate::{Config, IpFamily, Protocol, dns};

pub(super) const CHAIN: &str = "reserved";

/// The connections that are exempt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reserved {
    /// From any client to an address of this node.
    inbound: Vec<(Protocol, u16)>,
    /// From this node's processes to another machine.
    outbound: Vec<(Option<IpAddr>, Protocol, u16)>,
}

impl Reserved {
    pub(super) fn new(config: &Config, family: IpFamily) -> Self {
        let components = config.reserved_ports.iter().map(|port| (Protocol::Tcp, *port));
        let servers = config.servers.iter().filter(|server| server.address.is_none_or(|it| family.contains(it)));
        let servers = servers.map(|server| (server.address, Protocol::Tcp, server.port));
        let name_servers = [Protocol::Udp, Protocol::Tcp].map(|protocol| (None, protocol, dns::PORT));
        Self {
            inbound: components.chain([(Protocol::Udp, config.overlay_port)]).collect(),
            outbound: servers.chain(name_servers).collect(),
        }
    }
}

pub(super) fn write_rules(transaction: &mut Transaction, config: &RuleConfig) {
    for (protocol, port) in &config.reserved.inbound {
        transaction.decide(CHAIN, Verdict::Accept, |rule| {
            rule.port_is(*protocol, *port);
            rule.destination_is_local(true);
        });
    }
    for (address, protocol, port) in &config.reserved.outbound {
        transaction.decide(CHAIN, Verdict::Accept, |rule| {
            rule.port_is(*protocol, *port);
            rule.source_is_local(true);
            if let Some(address) = address {
                rule.destination_in(single(*address), true);
            } else {
                // Any address but those that were assigned to a Service.
                rule.destination_is_local(false);
                rule.destination_in(config.services, false);
                let frontend = load_frontend(rule, false);
                rule.not_in_set(&SetId::Balancers.to_string(), frontend);
            }
        });
    }
}
