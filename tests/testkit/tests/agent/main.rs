//! Tests of the real node agent with a fake runtime, images and network, in an in-process cluster on paused time.

mod claims;
mod deletion;
mod ephemeral;
mod hooks;
mod images;
mod init_containers;
mod lifecycle;
mod node;
mod objects;
mod pressure;
mod probes;
mod processors;
mod resize;
mod restarts;
mod shutdown;
mod static_pods;
mod survival;
