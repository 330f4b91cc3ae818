//! End-to-end test harness, using the real `corten` binary, kubectl and containers.
//!
//! `story` holds the acceptance scenario, one file per chapter. The `demo` binary runs all chapters in one sandbox and
//! prints a timeline; the tests run each chapter in a separate sandbox. `storm` is a
//! chaos test that kills processes at random and checks recovery; `chaos` checks the consistency of three
//! servers under faults. `differential` compares the API with kube-apiserver's. `application` is a cluster with
//! data, for tests of failures and recovery, and `failover` one under the load of an outside client.

pub mod advice;
pub mod alerts;
pub mod application;
pub mod blank_machine;
pub mod chaos;
pub mod cluster;
pub mod differential;
pub mod disk;
pub mod docker;
pub mod failover;
pub mod golden;
pub mod manual;
pub mod memory_limit;
pub mod publisher;
pub mod reference;
pub mod releases;
pub mod replicated;
pub mod servers;
pub mod storm;
pub mod story;
pub mod test_image;
pub mod upstream;
