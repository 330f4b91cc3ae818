//! The scheduler: assigns a node to every unscheduled pod.
//!
//! # How it works
//!
//! One task owns all scheduling state. Informers report which objects changed; the task reads their latest state,
//! updates its [`cache`] incrementally, pops the highest-priority pod from the [`queue`], selects a node and assumes
//! the pod on it. Binding runs concurrently with the next scheduling cycle. There are no locks and no cluster
//! snapshots: a decision is a pure function of the cache, the pod and a seed.
//!
//! # Performance
//!
//! - Labels, selectors and names are hashed; nodes occupy numbered slots.
//! - The number of pods that match a selector in each topology domain is maintained incrementally (`cache::tallies`),
//!   per workload rather than per pod, as are pods' affinity terms (`cache::terms`). Topology spread and affinity then
//!   read one number per node, regardless of the number of pods.
//! - A filter is skipped if no node has what it checks for (`cache::node_counts`), and most rejections do not allocate.
//! - In large clusters, the search stops once enough feasible nodes are found and resumes there in the next cycle.
//! - An unschedulable pod is retried only when a plugin that rejected it reports that an event may help (queueing
//!   hints).
//!
//! # Map
//!
//! | module | contents |
//! |---|---|
//! | `config`, `profile`, `config_file` | profiles and their configuration file |
//! | `model` | compact pod and node representations |
//! | `cache` | the scheduler cache |
//! | `framework` | what plugins receive and return |
//! | `plugins` | their interface, and one file each; `PLUGINS` is the only registry |
//! | `schedule` | the scheduling cycle: filter and score |
//! | `preempt` | selection of preemption candidates and victims |
//! | `queue` | the scheduling queue |
//! | `core` | all of the above without I/O: events in, decisions out |
//! | `decisions` | explanations of recent decisions |
//! | `metrics` | latencies for Prometheus |
//! | `shell` | informers, bindings, status updates, events |
//!
//! Architecture invariants: only the shell awaits or reads a clock; plugins are pure; a decision depends on the content
//! of the cache, not on the order of events that produced it.

mod cache;
mod config;
mod config_file;
mod core;
mod decisions;
mod framework;
mod metrics;
mod model;
mod plugins;
mod preempt;
mod profile;
mod queue;
mod schedule;
mod shell;
#[cfg(test)]
mod tests;

pub use config::Config;
pub use config_file::profiles;
pub use decisions::{Decision, Decisions, NodeResult};
pub use metrics::Metrics;
pub use profile::{AddedAffinity, DEFAULT_SCHEDULER, Profile, Scoring};
pub use shell::run;
