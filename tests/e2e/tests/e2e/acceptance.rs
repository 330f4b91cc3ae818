//! Runs each chapter of the acceptance scenario on a separate cluster.

use corten_e2e::story::{self, Chapter, run_chapters};

use crate::common;

fn check(chapter: Chapter) {
    common::check(|sandbox| run_chapters(sandbox, &[story::SETUP, chapter]));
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
fn down_and_reset_clean_up() {
    check(story::TEARDOWN);
}
