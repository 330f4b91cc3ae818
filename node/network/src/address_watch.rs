//! The host's addresses, and notifications of changes that can affect the choice among them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::netlink::{Events, Socket};
use crate::{Error, IpFamily, routing};

/// Returns the addresses of the current network namespace, each with the name of its interface. Of IPv6, these are
/// the global ones that are neither temporary nor deprecated.
#[must_use]
pub fn host_addresses() -> BTreeMap<IpAddr, String> {
    let Ok(socket) = Socket::route() else { return BTreeMap::new() };
    let with_name = |(index, address)| Some((address, routing::link_by_index(&socket, index).ok()??.name));
    let addresses = routing::addresses_without(&socket, &IpFamily::ALL, libc::IFA_F_TEMPORARY | libc::IFA_F_DEPRECATED);
    addresses.unwrap_or_default().into_iter().filter_map(with_name).collect()
}

/// Watches the addresses and default routes of the current network namespace.
pub struct AddressWatch(Events);

impl AddressWatch {
    /// Subscribes; no later change is missed. Needs a Tokio runtime.
    pub fn open() -> Result<Self, Error> {
        let events = Events::route(&[
            libc::RTNLGRP_IPV4_IFADDR,
            libc::RTNLGRP_IPV4_ROUTE,
            libc::RTNLGRP_IPV6_IFADDR,
            libc::RTNLGRP_IPV6_ROUTE,
            libc::RTNLGRP_LINK,
        ]);
        events.map(Self).map_err(|error| Error::cannot("watch the node's addresses", error))
    }

    /// Returns when an address or default route may have changed. Cancel safe.
    pub async fn changed(&mut self) {
        self.0
            .changed(|message| match message.kind {
                libc::RTM_NEWROUTE | libc::RTM_DELROUTE => message.body.get(1) == Some(&0), // prefix length
                // The routes of a link that goes down are removed without a notification.
                libc::RTM_NEWLINK | libc::RTM_DELLINK => {
                    let link = routing::read_link(message);
                    !link.is_up && !link.name.starts_with(crate::links::PREFIX)
                }
                _ => true,
            })
            .await;
    }
}
