//! `corten deploy`, `app` and `compose` from a machine that is not a node. The steps are in scripts/deploy.

use std::time::Duration;
use std::{fs, thread};

use corten_e2e::failover::power_off;
use corten_testkit::{Lan, Sandbox};

use super::acme::start_pebble;
use super::check;

const TIMEOUT: Duration = Duration::from_mins(20);

#[test]
fn two_dockerfiles_get_https_in_one_namespace() {
    run_script("dockerfile", true);
}

#[test]
fn the_cluster_remembers_an_application() {
    run_script("app", true);
}

#[test]
fn long_mistakes_of_two_users_are_named_or_harmless() {
    run_script("mistakes", false);
}

#[test]
fn long_a_month_of_a_django_project_on_three_servers() {
    let Some((pebble, _)) = Sandbox::tool("CORTEN_PEBBLE").zip(Sandbox::tool("CORTEN_DJANGO_IMAGES")) else { return };
    check(3, |lan| {
        let (_pebble, [directory, ca]) = start_pebble(lan, &pebble, 3600)?;
        lan.start_servers(3, &["--acme-email=admin@example.com", &directory, &ca])?;
        run_on(lan, "django")
    });
}

#[test]
fn long_examples_take_one_command_each() {
    let Some(_) = Sandbox::tool("CORTEN_BASE_IMAGES") else { return };
    run_script("examples", true);
}

#[test]
fn long_failures_leave_the_old_release_serving() {
    run_script("failures", false);
}

#[test]
fn long_a_rollback_returns_to_what_was_serving_without_its_migration() {
    run_script("rollbacks", false);
}

#[test]
fn long_bind_mounts_become_copies_and_volumes() {
    run_script("mounts", false);
}

#[test]
fn long_previews_remove_only_themselves() {
    run_script("previews", true);
}

#[test]
fn long_images_are_read_on_the_cluster_and_old_builds_are_deleted() {
    run_script("images", false);
}

#[test]
fn long_a_quota_stops_neither_the_service_nor_a_rollback() {
    run_script("quotas", false);
}

#[test]
fn long_a_deployment_follows_the_loss_of_its_server_and_builder() {
    check(4, |lan| {
        lan.start_servers(3, &[])?;
        lan.join(&lan.hosts[3])?;
        fs::write(lan.server().dir().join("root.crt"), "")?;
        let request = lan.outside.dir().join("home/power-off");
        thread::scope(|scope| {
            let script = scope.spawn(|| run_on(lan, "servers"));
            while !script.is_finished() {
                if request.exists() {
                    power_off(lan, 1)?;
                    fs::remove_file(&request)?;
                }
                thread::sleep(Duration::from_millis(100));
            }
            script.join().unwrap()
        })
    });
}

#[test]
fn the_client_deploys_with_a_kubeconfig() {
    run_script("client", true);
}

#[test]
#[ignore = "needs Wine, and the Windows client in CORTEN_CLIENT"]
fn long_the_windows_client_deploys_under_wine() {
    run_script("windows", true);
}

fn run_script(name: &str, has_acme: bool) {
    let Some(pebble) = Sandbox::tool("CORTEN_PEBBLE") else { return };
    check(1, |lan| {
        let (_pebble, [directory, ca]) = start_pebble(lan, &pebble, 3600)?;
        let acme = ["--acme-email=admin@example.com", &directory, &ca];
        lan.start(if has_acme { &acme } else { &[] })?;
        run_on(lan, name)
    });
}

pub(crate) fn run_on(lan: &Lan, name: &str) -> anyhow::Result<()> {
    let server = lan.server();
    server.import("v1")?;
    let script = format!("{}/scripts/deploy/{name}.sh", env!("CARGO_MANIFEST_DIR"));
    let client = std::env::var_os("CORTEN_CLIENT");
    let output = (lan.outside.inside(["unshare", "--mount", "bash", &script]))
        .env("HOME", lan.outside.dir().join("home"))
        .env("NO_PROXY", "*")
        .env("no_proxy", "*")
        .env("CORTEN", server.program())
        .env("CLIENT", client.map_or_else(|| server.program().with_file_name("corten-remote"), Into::into))
        .env("KUBECTL", server.kubectl_program())
        .env("KUBECONFIG", server.kubeconfig())
        .env("DATA", server.data_dir())
        .env("ROOT", server.dir().join("root.crt"))
        .env("SERVER", server.address())
        .env("OUTSIDE", lan.outside.address())
        .timeout(TIMEOUT)
        .output()?;
    eprintln!("{}", output.stderr);
    anyhow::ensure!(output.code == 0, "{name}.sh exited with {}", output.code);
    Ok(())
}
