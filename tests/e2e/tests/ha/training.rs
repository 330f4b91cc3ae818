//! A short run of the workload with which a release's server is optimized.

use corten_e2e::bench::{TrainingArgs, train};
use corten_testkit::Sandbox;

#[test]
fn every_request_of_the_training_succeeds() {
    if Sandbox::new().is_some() {
        train(&TrainingArgs { profiles: None, objects: 3, idle_seconds: 0 }).unwrap();
    }
}
