//! Runs each chapter of the acceptance scenario on a separate cluster.

use std::time::Instant;

use corten_e2e::story::{self, Chapter, run_chapters};
use corten_testkit::Lan;

use crate::common;

fn check(chapter: Chapter) {
    common::check(|sandbox| run_chapters(Instant::now(), sandbox, &[story::SETUP, chapter]));
}

#[test]
fn kubectl_inspection_commands_work() {
    check(story::INSPECTION);
}

#[test]
fn failed_pods_and_containers_recover() {
    check(story::SELF_HEALING);
}

#[test]
fn containers_outlive_corten() {
    check(story::RESTART);
}

#[test]
fn updates_lose_no_request() {
    check(story::UPDATE);
}

#[test]
fn invalid_manifests_and_failing_pods_are_reported() {
    check(story::FAILURES);
}

#[test]
fn three_nodes_share_the_application_and_a_drain_loses_no_request() {
    let (start, Some(lan)) = (Instant::now(), Lan::new(3)) else { return };
    run_chapters(start, lan.server(), &[story::SETUP])
        .and_then(|()| run_chapters(start, &lan, &[story::NODES]))
        .unwrap();
}

#[test]
fn down_and_reset_clean_up() {
    check(story::TEARDOWN);
}
