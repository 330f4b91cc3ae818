//! Decoding of request bodies and encoding of responses: JSON, YAML, protobuf, tables and watch events.

pub(crate) mod decode;
pub(crate) mod encode;
mod event_cache;
pub(crate) mod message_cache;
mod network_view;
mod table;
pub(crate) mod transcode;
pub(crate) mod watch_events;
