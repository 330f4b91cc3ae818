//! AppArmor profiles, on kernels that support them (`cargo xtask vm` boots one).

use std::io::Write;
use std::process::{Command, Stdio};

use corten_runtime::{AppArmor, ExecSpec, PodSpec};

use crate::fixture::{Fixture, read, run};

/// A profile that stays loaded until it is dropped.
struct Profile(String);

impl Profile {
    fn load(name: String) -> Self {
        let profile = Self(name);
        profile.parser("--replace");
        profile
    }

    fn parser(&self, option: &str) {
        let text = format!(
            "profile {} flags=(attach_disconnected) {{
                file, capability, network, signal, ptrace, unix,
                deny /etc/passwd r,
            }}",
            self.0
        );
        let mut parser = Command::new("apparmor_parser");
        let mut child = parser.args([option, "--skip-cache"]).stdin(Stdio::piped()).spawn().expect("apparmor_parser");
        child.stdin.take().expect("piped").write_all(text.as_bytes()).expect("read");
        assert!(child.wait().expect("ended").success(), "{option}");
    }
}

impl Drop for Profile {
    fn drop(&mut self) {
        self.parser("--remove");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_and_its_exec_processes_run_under_its_app_armor_profile() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let name = format!("corten-test-{}", std::process::id());
    let confined = |id: &str, args: &[&str]| {
        let mut spec = fixture.container(id, args);
        spec.app_armor = AppArmor::Profile(name.clone());
        spec
    };
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let error =
        engine.start_container(confined("early", &["testbox", "id"]), &fixture.images).await.expect_err("refused");
    if std::fs::read_to_string("/sys/module/apparmor/parameters/enabled").map_or(true, |text| text.trim() != "Y") {
        assert!(error.message.contains("this machine has no AppArmor"), "{error}");
        return;
    }
    assert!(error.message.contains(&format!("the AppArmor profile {name:?} is not loaded")), "{error}");
    engine.remove_pod("u").await.expect("removed");

    let _profile = Profile::load(name.clone());
    for user_namespace in [false, true] {
        engine.create_pod(PodSpec { user_namespace, ..Fixture::pod("u") }).await.expect("a pod");
        for (user, no_new_privileges) in [("", true), ("", false), ("app", true), ("app", false)] {
            let id = format!("c-{user_namespace}-{user}-{no_new_privileges}");
            let mut spec = confined(&id, &["testbox", "cat", "/proc/self/attr/current", "/etc/passwd"]);
            (spec.user.name, spec.no_new_privileges) = (user.to_owned(), no_new_privileges);
            let (code, output) = run(&fixture, &engine, &mut events, spec).await;
            assert!(output.starts_with(&format!("{name} (enforce)")), "{id}: {output}");
            assert!(code != 0 && output.contains("Permission denied"), "{id}: {output}");
        }
        engine.start_container(confined("stay", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
        let args = ["testbox", "cat", "/proc/self/attr/current"].map(str::to_owned).into();
        let session = engine.exec("u", "stay", ExecSpec { args, ..ExecSpec::default() }).await.expect("runs");
        assert_eq!(read(session.stdout.expect("stdout")).await.trim(), format!("{name} (enforce)"));
        engine.remove_pod("u").await.expect("removed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_default_profile_confines_unprivileged_containers_where_the_host_supports_it() {
    let Some(fixture) = Fixture::new() else { return };
    let is_supported = std::fs::read("/sys/kernel/security/apparmor/profiles").is_ok()
        && std::path::Path::new("/sbin/apparmor_parser").exists()
        && std::env::var_os("container").is_none();
    assert!(is_supported || std::env::var_os("CORTEN_VM").is_none(), "the virtual machine has AppArmor");
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    for (id, app_armor, privileged, is_confined) in [
        ("default", AppArmor::Default, false, is_supported),
        ("privileged", AppArmor::Default, true, false),
        ("unconfined", AppArmor::Unconfined, false, false),
    ] {
        let mut spec = fixture.container(id, &["testbox", "sleep"]);
        (spec.app_armor, spec.privileged, spec.unmasked) = (app_armor, privileged, true);
        let pid = engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("runs");
        // A setting of the pod's own network namespace, which only the profile protects when /proc is unmasked.
        let args = ["testbox", "write", "/proc/sys/net/ipv4/ip_default_ttl", "63"].map(str::to_owned).into();
        let session = engine.exec("u", id, ExecSpec { args, ..ExecSpec::default() }).await.expect("runs");
        assert_eq!(session.exit.await, Ok(i32::from(is_confined)), "{id}");
        let label = std::fs::read_to_string(format!("/proc/{pid}/attr/current")).unwrap_or_default();
        assert_eq!(label.trim() == "corten-default (enforce)", is_confined, "{id}: {label}");
        engine.signal("u", id, libc::SIGKILL).await.expect("the shim may signal it");
        assert_eq!(crate::fixture::wait_for_exit(&mut events, id).await.code, 137);
    }
}
