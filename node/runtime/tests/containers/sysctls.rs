//! Namespaced sysctls of pods.

use corten_runtime::PodSpec;

use crate::fixture::{Fixture, run};

fn pod(name: &str, value: &str) -> PodSpec {
    PodSpec { sysctls: vec![(name.to_owned(), value.to_owned())], ..Fixture::pod("u") }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_sysctls_apply_without_changing_the_host() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let settings = [
        ("net/ipv4/ip_unprivileged_port_start", "7"),
        ("net/ipv4/ping_group_range", "0\t1000"),
        ("kernel/msgmax", "12345"),
        ("kernel/shm_rmid_forced", "1"),
    ];
    for ((name, value), user_namespace) in settings.into_iter().flat_map(|setting| [(setting, false), (setting, true)])
    {
        let path = format!("/proc/sys/{name}");
        let before = std::fs::read_to_string(&path).expect("readable");
        engine.create_pod(PodSpec { user_namespace, ..pod(name, value) }).await.expect("a pod");
        let (_, output) =
            run(&fixture, &engine, &mut events, fixture.container("cat", &["testbox", "cat", &path])).await;
        assert_eq!(output.trim(), value, "{name} with a user namespace: {user_namespace}");
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), before, "{name}");
        engine.remove_pod("u").await.expect("removed");
        std::fs::remove_file(fixture.log("cat")).expect("removed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_sysctl_value_is_reported() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    for user_namespace in [false, true] {
        let pod = PodSpec { user_namespace, ..pod("net/ipv4/tcp_syncookies", "many") };
        let error = engine.create_pod(pod).await.expect_err("no number");
        assert!(error.message.contains("cannot set /proc/sys/net/ipv4/tcp_syncookies to \"many\""), "{error}");
    }
    assert!(engine.list().await.expect("lists").is_empty());
}
