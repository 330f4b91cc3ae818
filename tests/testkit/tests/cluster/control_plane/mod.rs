//! Tests of the whole control plane with hollow nodes.

mod addresses;
mod autoscaling;
mod certificates;
mod cron_jobs;
mod custom_metrics;
mod disruption;
mod dynamic_kinds;
mod election;
mod endpoints;
mod garbage;
mod handover;
mod helpers;
mod jobs;
mod load_balancers;
mod namespaces;
mod nodes;
mod permissions;
mod replacement;
mod replicated_volumes;
mod rollouts;
mod scheduling;
mod sets;
mod storage;
