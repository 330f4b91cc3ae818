//! The accept rules that pods need. Pure.

use super::model::{Chain, Hook, Rule, Side};
use crate::links::PREFIX;

/// A rule that accepts packets on pod links.
#[derive(Debug)]
pub(super) struct Accept {
    hook: Hook,
    /// The side on which the pod is.
    pub(super) pod: Side,
    pub(super) connections: Connections,
    /// Identifies the rule, also for later versions.
    pub(super) comment: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connections {
    All,
    Established,
    /// Redirected by DNAT: Services, host ports and DNS.
    Redirected,
}

/// No rule accepts a connection from outside to a pod's own address.
static ALL: [Accept; 6] = [
    Accept::new(Hook::Input, Side::Source, Connections::Redirected, "corten: pods to services on the node"),
    Accept::new(Hook::Input, Side::Source, Connections::All, "corten: pods to the node"),
    Accept::new(Hook::Forward, Side::Source, Connections::All, "corten: from pods"),
    Accept::new(Hook::Forward, Side::Destination, Connections::Established, "corten: replies to pods"),
    Accept::new(Hook::Forward, Side::Destination, Connections::Redirected, "corten: services to pods"),
    Accept::new(Hook::Output, Side::Destination, Connections::All, "corten: the node to pods"),
];

impl Accept {
    const fn new(hook: Hook, pod: Side, connections: Connections, comment: &'static str) -> Self {
        Self { hook, pod, connections, comment }
    }

    /// The rules for a chain whose default deny is at `blocked_at`, each with the index to insert it before, ascending.
    pub(super) fn plan(chain: &Chain, blocked_at: usize) -> Vec<(usize, &'static Self)> {
        let rules = ALL.iter().filter(|accept| Some(accept.hook) == chain.hook);
        rules.map(|accept| (if accept.goes_first() { 0 } else { blocked_at }, accept)).collect()
    }

    /// Returns the rules for an input chain that does not start with the rule for Services on the node: that rule,
    /// followed by corten's existing rules in the chain.
    pub(super) fn plan_services(chain: &Chain) -> Option<Vec<(usize, &'static Self)>> {
        let first = ALL.iter().find(|accept| accept.goes_first() && Some(accept.hook) == chain.hook)?;
        let present = chain.rules.iter().enumerate().filter_map(|(index, rule)| Some((index, Self::from_rule(rule)?)));
        let is_done = present.clone().any(|(index, accept)| index == 0 && accept.goes_first());
        (!is_done).then(|| [(0, first)].into_iter().chain(present.filter(|(_, accept)| !accept.goes_first())).collect())
    }

    /// Recognizes a rule that was added earlier.
    pub(super) fn from_rule(rule: &Rule) -> Option<&'static Self> {
        ALL.iter().find(|accept| accept.comment == rule.comment)
    }

    /// Closing a port to the world, as in `ufw deny 6443`, must not cut pods off from the `kubernetes` Service.
    fn goes_first(&self) -> bool {
        (self.hook, self.connections) == (Hook::Input, Connections::Redirected)
    }

    /// The rule in the syntax of iptables.
    pub(super) fn iptables(&self) -> String {
        let option = if self.pod == Side::Source { "-i" } else { "-o" };
        let state = match self.connections {
            Connections::All => "",
            Connections::Established => " -m conntrack --ctstate RELATED,ESTABLISHED",
            Connections::Redirected => " -m conntrack --ctstate DNAT",
        };
        format!("{option} {PREFIX}+{state} -j ACCEPT")
    }

    /// The rule in the syntax of nft.
    pub(super) fn nft(&self) -> String {
        let key = if self.pod == Side::Source { "iifname" } else { "oifname" };
        let state = match self.connections {
            Connections::All => "",
            Connections::Established => " ct state established,related",
            Connections::Redirected => " ct status dnat",
        };
        format!("{key} \"{PREFIX}*\"{state} accept")
    }
}
