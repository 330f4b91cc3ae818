//! The pod network between nodes: several `Network`s in namespaces on a bridge.

mod dual_stack;
mod firewalls;
mod lan;
mod membership;
mod mtu;
mod problems;
mod repair;
mod traffic;
mod wireguard;
