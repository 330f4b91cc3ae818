//! Tests of the real node agent with a fake runtime, images and network, in an in-process cluster on paused time.

mod claims;
mod cpu_manager;
mod deletion;
mod dual_stack;
mod ephemeral;
mod helpers;
mod hooks;
mod images;
mod init_containers;
mod lifecycle;
mod logging;
mod node;
mod pressure;
mod probes;
mod recovery;
mod resize;
mod restarts;
mod shutdown;
mod static_pods;
