//! Runs Compose files as cluster workloads.
