//! Tests of the store's guarantees, which README.md lists.

mod common;
mod etcd;
mod format1;
mod history;
mod model;
mod raft;
mod suite;
