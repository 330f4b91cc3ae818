//! Tests of the store's guarantees, which README.md lists.

#![cfg(test)]

mod common;
mod etcd;
mod format1;
mod history;
mod model;
mod raft;
mod suite;
