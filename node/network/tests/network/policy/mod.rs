//! NetworkPolicy enforcement, tested with real connections.

mod fixture;
mod lifecycle;
mod rate;
mod semantics;
