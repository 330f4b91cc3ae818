//! The source NAT rules, which make replies return the way the request came. Traffic between pods keeps its addresses.

use super::encode::RuleConfig;
use crate::nftables::Transaction;
use crate::nftables::expressions::{Meta, REGISTER, Verdict};

/// Packet mark bit that requests masquerading; the same as kube-proxy's.
pub(crate) const MASQUERADE_MARK: u32 = 0x4000;
const CHAIN: &str = "postrouting";

pub(super) fn write_rules(transaction: &mut Transaction, ranges: &RuleConfig) {
    // VXLAN copies the mark to the outer packet, which must not be masqueraded too.
    transaction.rule(CHAIN, |rule| {
        rule.has_mark(MASQUERADE_MARK);
        rule.change_mark(MASQUERADE_MARK, false, REGISTER);
        rule.masquerade();
    });
    // Hairpin: a pod that reaches itself through a Service would drop packets with its own source address.
    transaction.rule(CHAIN, |rule| {
        rule.has_dnat_status();
        rule.both_addresses();
        rule.in_set(&super::tables::SetId::Hairpin.to_string(), REGISTER);
        rule.masquerade();
    });
    // Hosts outside the cluster have no route to pod IPs. Nodes do, but it may be through the overlay.
    transaction.rule(CHAIN, |rule| {
        rule.source_in(ranges.cluster, true);
        rule.destination_in(ranges.cluster, false);
        rule.destination_in(ranges.family().multicast(), false);
        rule.masquerade();
    });
    // The remaining rules are for clients other than pods that reach an endpoint on another machine through a cluster
    // IP. That endpoint would reply to the client directly: outside the overlay, or without passing this node.
    transaction.decide(CHAIN, Verdict::Return, |rule| {
        rule.is_pod_link(Meta::OutputName);
        rule.name_is(Meta::OutputKind, "veth", true); // unlike the overlay's link
    });
    transaction.rule(CHAIN, |rule| {
        rule.has_dnat_status();
        rule.source_in(ranges.cluster, false);
        rule.destination_in(ranges.cluster, true);
        rule.masquerade();
    });
    transaction.rule(CHAIN, |rule| {
        rule.has_dnat_status();
        rule.source_in(ranges.cluster, false);
        rule.original_destination_in(ranges.services, true);
        rule.name_is(Meta::OutputName, "lo", false);
        rule.masquerade();
    });
}
