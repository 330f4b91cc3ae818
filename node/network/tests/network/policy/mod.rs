//! NetworkPolicy enforcement, tested with real connections.

mod fixture;
mod lifecycle;
mod semantics;
