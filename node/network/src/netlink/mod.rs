//! A minimal netlink client: one encoder and one socket type for rtnetlink, nftables and conntrack.
//!
//! A socket stays bound to the network namespace that its thread was in when it was opened.

mod events;
mod message;
mod socket;

pub(crate) use events::Events;
pub(crate) use message::{Attributes, Batch, Message, attribute, attributes, text, u16_at, u32_at};
pub(crate) use socket::{Socket, first_error};
