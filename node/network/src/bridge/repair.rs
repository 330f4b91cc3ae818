//! Restores the table and the bridges after other programs have changed them.

use std::io;
use std::sync::Weak;

use corten_base::try_blocking;
use tokio_util::task::AbortOnDropHandle;

use super::links::{self, BRIDGE_PREFIX, BridgeLink};
use super::{Bridges, Shared, table};
use crate::netlink::{Events, Message, Socket, attribute, text};
use crate::problems::RETRY_DELAY;
use crate::routing;

/// The repair task. It ends when this is dropped.
pub(super) struct Task {
    _task: AbortOnDropHandle<()>,
}

impl Task {
    /// `port_id` identifies our own transactions.
    pub(super) fn start(shared: Weak<Shared>, port_id: u32) -> io::Result<Self> {
        let mut rules = Events::nftables(port_id)?;
        let mut links = Events::route(&[libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_IFADDR])?;
        let task = tokio::spawn(async move {
            loop {
                let table_changed = tokio::select! {
                    () = rules.changed(table::is_about_table) => true,
                    () = links.changed(damages_bridge) => false,
                };
                while let Some(bridges) = shared.upgrade().map(Bridges)
                    && let Err(error) = try_blocking(move || repair(&bridges, table_changed)).await
                {
                    tracing::warn!(%error, "cannot restore the networks of containers; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        });
        Ok(Self { _task: AbortOnDropHandle::new(task) })
    }
}

fn damages_bridge(message: &Message) -> bool {
    match message.kind {
        libc::RTM_NEWLINK | libc::RTM_DELLINK => {
            let link = routing::read_link(message);
            links::is_bridge(&link) && (!link.is_up || message.kind == libc::RTM_DELLINK)
        }
        libc::RTM_DELADDR => {
            let label = message.body.get(8..).and_then(|body| attribute(body, libc::IFA_LABEL));
            // The message has no alias, so any foreign name may be that of a bridge.
            label
                .map(text)
                .is_some_and(|name| name.starts_with(BRIDGE_PREFIX) || !name.starts_with(crate::links::PREFIX))
        }
        _ => false,
    }
}

fn repair(bridges: &Bridges, table_changed: bool) -> io::Result<()> {
    let mut desired = bridges.0.desired.lock();
    if table_changed {
        desired.active.iter_mut().for_each(|(table, _)| table.invalidate());
        bridges.write(&mut desired)?;
        tracing::info!("restored the nftables table of container networks");
        return Ok(());
    }
    let socket = Socket::route()?;
    for link in desired.bridges.values_mut() {
        link.index = BridgeLink::ensure(&socket, &link.bridge, &bridges.0.node.config)?.index;
    }
    links::reattach(&socket, &desired)
}
