//! Compatibility with the releases, whose binaries `cargo xtask upgrade` builds.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{WebPod, apply, from_client, get, kubectl, processes, ready_pods};
use corten_e2e::releases::{self, FIRST, SECOND, THIRD};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::monitoring::{log_search, series};

const NONE: [&str; 0] = [];
const TIMEOUT: Duration = Duration::from_secs(30);

/// A server with both versions, and a machine that can join it.
struct Upgrade {
    lan: Lan,
    commit: &'static str,
    released: PathBuf,
}

fn check(commits: &[&'static str], test: impl Fn(&Upgrade, &Sandbox) -> Result<()>) {
    for commit in commits {
        let Some((released, lan)) = releases::binary(commit).zip(Lan::new(2)) else { return };
        let upgrade = Upgrade { lan, commit, released };
        if let Err(error) = test(&upgrade, upgrade.lan.server()) {
            panic!("from {commit}: {error:?}");
        }
    }
}

impl Upgrade {
    /// A command of the release, with the sandbox's directories.
    fn old(&self, command: &str) -> Program {
        let program = self.lan.server().inside([&self.released]).args(command.split(' '));
        let program = program.args(["--data-dir"]).args([self.lan.server().data_dir()]);
        if command.starts_with("image") {
            program
        } else {
            program.args(["--run-dir"]).args([self.lan.server().run_dir()])
        }
    }

    /// Starts the release with a Deployment, a load balancer, a client pod and a volume that holds a file.
    fn start_old(&self) -> Result<Vec<WebPod>> {
        let sandbox = self.lan.server();
        // The release executes its shim from the run directory.
        Program::new(["mount", "-o", "remount,exec"]).args(sandbox.run_dir().parent()).run()?;
        self.old("image import").args([sandbox.image("v1")]).run()?;
        let up = self.old("up --detach --node-name old-node --api-port 7443 --service-cidr 10.53.0.0/16");
        let confined = ["--config=/dev/null".into(), "--pod-logs-dir".into(), sandbox.dir().join("log/pods")];
        up.args(confined.iter().filter(|_| self.commit != FIRST))
            .args(["--cgroup-root", &format!("/{}", sandbox.name()), "--kubeconfig"])
            .args([sandbox.kubeconfig()])
            .run()?;
        kubectl(sandbox, &["create", "namespace", "demo"])?;
        eventually("the service account exists", TIMEOUT, || get(sandbox, &["serviceaccount/default"]))?;
        apply(sandbox, "web.yaml")?;
        apply(sandbox, "data.yaml")?;
        kubectl(sandbox, &["expose", "service/web", "--name=public", "--type=LoadBalancer", "--target-port=8080"])?;
        kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/client", "--timeout=30s"])?;
        kubectl(sandbox, &["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/writer", "--timeout=30s"])?;
        let pods = ready_pods(sandbox, 3)?;
        serves(sandbox)?;
        Ok(pods)
    }

    /// Starts this version. It must find the node name, ports and paths in the data directory.
    fn start_new(&self) -> Result<()> {
        let sandbox = self.lan.server();
        let up = sandbox.inside([sandbox.program()]).args(["up", "--detach", "--config=/dev/null", "--data-dir"]);
        up.args([sandbox.data_dir(), "--pod-logs-dir".into(), sandbox.dir().join("log/pods")]).run().map(drop)
    }
}

/// Waits until the Service responds by name from a pod, and at the node's address.
fn serves(sandbox: &Sandbox) -> Result<()> {
    eventually("the Service responds", TIMEOUT, || from_client(sandbox, &["get", "http://web/"]))?;
    let url = format!("http://{}/", sandbox.address());
    eventually("the load balancer responds", TIMEOUT, || sandbox.testbox(["get", &url]).run()).map(drop)
}

/// The identity and content of the objects that users and the cluster created.
fn objects(sandbox: &Sandbox) -> Result<Vec<Value>> {
    let list = get(sandbox, &["-A", "nodes,namespaces,configmaps,secrets,sa,deployments,rs,pods,services,pvc,pv"])?;
    let items = list["items"].as_array().context("no items")?;
    Ok(items
        .iter()
        // The upgrade adds these ConfigMaps.
        .filter(|item| {
            !matches!(item["metadata"]["name"].as_str(), Some("corten-config" | "extension-apiserver-authentication"))
        })
        .map(|item| [&item["metadata"]["uid"], &item["spec"], &item["data"]].map(Value::clone).into())
        .collect())
}

fn volume_holds_its_file(sandbox: &Sandbox) -> Result<()> {
    apply(sandbox, "reader.yaml")?;
    kubectl(sandbox, &["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/reader", "--timeout=30s"])?;
    assert_eq!(kubectl(sandbox, &["logs", "reader"])?.trim(), "hello");
    Ok(())
}

fn reset_leaves_nothing(sandbox: &Sandbox) -> Result<()> {
    sandbox.corten("reset", ["--yes"]).run()?;
    assert_eq!(sandbox.leftovers(), NONE);
    Ok(())
}

fn json(program: Program) -> Result<Value> {
    Ok(serde_json::from_str(&program.args(["-o", "json"]).run()?)?)
}

#[test]
fn running_pods_are_adopted() {
    check(&[FIRST, SECOND, THIRD], |upgrade, sandbox| {
        let pods = upgrade.start_old()?;
        let pids = || pods.iter().map(|pod| processes(&pod.container)).collect::<Result<Vec<_>>>();
        let (pids_before, objects_before) = (pids()?, objects(sandbox)?);
        let log = kubectl(sandbox, &["logs", &pods[0].name])?;
        let token = kubectl(sandbox, &["create", "token", "default"])?;
        let kubeconfig = sandbox.dir().join("copy.conf");
        fs::copy(sandbox.kubeconfig(), &kubeconfig)?;
        let (mut status, images) = (json(upgrade.old("status"))?, json(upgrade.old("image ls"))?);

        sandbox.kill()?;
        upgrade.start_new()?;
        serves(sandbox)?;
        assert_eq!((ready_pods(sandbox, 3)?, pids()?), (pods.clone(), pids_before.clone()));
        assert_eq!(objects(sandbox)?, objects_before);
        assert!(!log.is_empty() && kubectl(sandbox, &["logs", &pods[0].name])?.starts_with(&log));
        status["pid"] = sandbox.pid()?.into();
        assert_eq!(released_status(upgrade, sandbox)?, status);
        assert_eq!(json(sandbox.corten_image(["ls", "--data-dir"]).args([sandbox.data_dir()]))?, images);

        // Credentials that the release issued.
        sandbox.kubectl(["get", "node/old-node", "--kubeconfig"]).args([&kubeconfig]).run()?;
        sandbox.kubectl(["config", "set-credentials", "pod", "--token", token.trim()]).run()?;
        let user = kubectl(sandbox, &["--user=pod", "auth", "whoami", "-ojsonpath={.status.userInfo.username}"])?;
        assert_eq!(user, "system:serviceaccount:demo:default");

        // A shim of the release restarts a container for this version.
        kill_process(Pid::from_raw(pids_before[0][0]).context("no PID")?, Signal::KILL)?;
        eventually("the container is restarted", TIMEOUT, || {
            let pod = ready_pods(sandbox, 3)?.remove(0);
            ensure!((&pod.name, pod.restarts) == (&pods[0].name, 1), "{pod:?}");
            Ok(())
        })?;
        assert!(kubectl(sandbox, &["logs", "--previous", &pods[0].name])?.starts_with(&log));

        series::wait_for_point(sandbox, &pods[1].name, "memory", 1e4)?;
        kubectl(sandbox, &["rollout", "restart", "deployment/web"])?;
        kubectl(sandbox, &["rollout", "status", "deployment/web", "--timeout=30s"])?;
        eventually("the log of an adopted pod is archived", TIMEOUT, || {
            let found = log_search::corten(sandbox, "search-logs", &["-n=demo", "--pod", &pods[1].name]).run()?;
            ensure!(found.contains("(deleted)") && found.contains("serves http"), "{found}");
            Ok(())
        })?;
        serves(sandbox)?;
        volume_holds_its_file(sandbox)?;
        reset_leaves_nothing(sandbox)
    });
}

#[test]
fn a_stopped_cluster_starts_with_all_its_data() {
    check(&[FIRST, SECOND, THIRD], |upgrade, sandbox| {
        upgrade.start_old()?;
        let before = objects(sandbox)?;
        upgrade.old("down").run()?;
        upgrade.start_new()?;
        serves(sandbox)?;
        assert_eq!(objects(sandbox)?, before);
        let options = get(sandbox, &["-n=kube-system", "configmap/corten-config"])?;
        assert_eq!(options["data"]["service-cidr"], "10.53.0.0/16");
        volume_holds_its_file(sandbox)?;
        reset_leaves_nothing(sandbox)
    });
}

/// Returns the status without the fields that were added since the releases.
fn released_status(upgrade: &Upgrade, sandbox: &Sandbox) -> Result<Value> {
    let mut status = json(sandbox.corten("status", NONE))?;
    if upgrade.commit == THIRD {
        return Ok(status);
    }
    let added = status.as_object_mut().and_then(|fields| fields.remove("backupProblems")).unwrap_or_default();
    assert_eq!(added[0]["reason"], "VolumesNotBackedUp");
    let health = status.as_object_mut().and_then(|fields| fields.remove("health")).unwrap_or_default();
    assert!(health["items"].is_array(), "{health}");
    Ok(status)
}

#[test]
fn commands_work_on_a_running_process_of_the_release() {
    check(&[FIRST, SECOND, THIRD], |upgrade, sandbox| {
        let pods = upgrade.start_old()?;
        assert_eq!(released_status(upgrade, sandbox)?, json(upgrade.old("status"))?);
        let remove = sandbox.corten_image(["rm", "localhost/testbox:v1", "--data-dir"]).args([sandbox.data_dir()]);
        let refusal = remove.fail()?;
        assert!(refusal.contains("uses it"), "{refusal}");
        for verb in ["dashboard", "why", "history", "search-logs"] {
            let output = log_search::corten(sandbox, verb, &[]).output()?;
            let is_refused = output.code != 0 && output.all().contains("older release");
            assert!(if upgrade.commit == FIRST { is_refused } else { output.code == 0 }, "{verb}: {}", output.all());
        }
        let down = sandbox.corten("down", NONE).output()?;
        assert!(down.code == 0 && !down.stderr.contains("warning"), "{}", down.all());
        assert_eq!(processes(&pods[0].container)?, [0; 0]);
        reset_leaves_nothing(sandbox)
    });
}

#[test]
fn every_command_and_option_still_exists() {
    check(&[FIRST, SECOND, THIRD], |upgrade, sandbox| {
        let (mut commands, mut checked) = (vec![Vec::<String>::new()], 0);
        while let Some(command) = commands.pop() {
            let help = |program| Program::new([program]).args(&command).args(["--help"]).run();
            let (old, new) = (help(upgrade.released.as_path())?, help(sandbox.program())?);
            let missing: Vec<_> = options(&old).difference(&options(&new)).copied().collect();
            assert_eq!(missing, NONE, "options of {command:?}");
            checked += options(&old).len();
            // The top-level commands are in groups with headings of their own.
            let is_list = |section: &&str| section.starts_with("Commands:") || command.is_empty();
            let list = old.split("\n\n").filter(is_list).filter(|it| !it.starts_with("Options:")).flat_map(str::lines);
            let names = list.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
            let names = names.filter(|name| !["", "help"].contains(name));
            commands.extend(names.map(|name| [&command[..], &[name.to_owned()]].concat()));
        }
        assert!(checked > 100, "only {checked} options were found");
        Ok(())
    });
}

/// The short and long options that a help text declares.
fn options(help: &str) -> BTreeSet<&str> {
    let declarations = help.lines().flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    declarations.filter_map(|word| word.split([',', '[', '=']).next()).collect()
}

#[test]
fn a_worker_joins_without_any_pod_being_recreated() {
    check(&[FIRST], |upgrade, server| {
        let pods = upgrade.start_old()?;
        let pids = || pods.iter().map(|pod| processes(&pod.container)).collect::<Result<Vec<_>>>();
        let (before, worker) = (pids()?, &upgrade.lan.hosts[1]);
        let join = |token: &str| worker.join("https://172.30.0.1:7443").args(["--token", token.trim()]);
        ensure!(server.token(["create"]).fail()?.contains("restart corten"));
        let error = join(&format!("abcdef.0123456789abcdef.{}", "0".repeat(64))).fail()?;
        ensure!(error.contains("does not accept workers"), "{error}");

        server.kill()?;
        upgrade.start_new()?;
        join(&server.token(["create"]).run()?).run()?;
        // The release did not record which images were imported, so they are shared only after a new import.
        server.import("v1")?;
        let placement = r#"--overrides={"spec": {"nodeName": "node-2"}}"#;
        kubectl(server, &["run", "remote", "--image=localhost/testbox:v1", placement])?;
        let ready = ["wait", "--for=condition=Ready", "pod/remote", "--timeout=60s", "-o=jsonpath={.status.podIP}"];
        let (remote, large) = (kubectl(server, &ready)?, "x".repeat(20_000));
        kubectl(server, &["exec", "remote", "--", "/testbox", "get", "http://web/", "10"])?;
        assert_eq!(from_client(server, &["tcp", &format!("{remote}:7000"), &large])?.trim(), large);
        assert_eq!((ready_pods(server, 3)?, pids()?), (pods.clone(), before));
        Ok(())
    });
}

#[test]
fn a_released_client_deletes_no_setting_of_an_application() {
    let Some(released) = releases::binary(THIRD) else { return };
    crate::ingress::check(1, |lan| {
        lan.start(&[])?;
        fs::write(lan.server().dir().join("root.crt"), "")?;
        std::os::unix::fs::symlink(released, lan.outside.dir().join("released"))?;
        crate::ingress::deploy::run_on(lan, "released")
    });
}

#[test]
fn the_proxy_of_a_released_worker_follows_the_routes_of_an_upgraded_server() {
    check(&[SECOND], |upgrade, server| {
        let (outside, worker) = (&upgrade.lan.outside, &upgrade.lan.hosts[1]);
        upgrade.start_old()?;
        Program::new(["mount", "-o", "remount,exec"]).args(worker.run_dir().parent()).run()?;
        let token = upgrade.old("token create").run()?;
        let join =
            worker.inside([&upgrade.released]).args(["join", "https://172.30.0.1:7443", "--token", token.trim()]);
        let join = join.args([
            "--detach",
            "--config=/dev/null",
            "--node-name=edge",
            "--cgroup-root",
            &format!("/{}", worker.name()),
        ]);
        let paths = ["--data-dir".into(), worker.data_dir(), "--run-dir".into(), worker.run_dir()];
        join.args(paths).args(["--pod-logs-dir".into(), worker.dir().join("log/pods")]).run()?;
        kubectl(server, &["delete", "service/public"])?;
        kubectl(server, &["label", "node/edge", "node-role.kubernetes.io/ingress="])?;
        let create = |name: &str, class: &str, annotations: &[&str]| {
            let annotations = annotations.iter().map(|it| format!("--annotation=nginx.ingress.kubernetes.io/{it}"));
            let options = [format!("--class={class}"), format!("--rule={name}/*=web:80")];
            server.kubectl(["-n", "demo", "create", "ingress", name]).args(options).args(annotations).run()
        };
        let responds = |host: &str, expected: [&str; 2]| {
            eventually(&format!("{host} responds {expected:?}"), TIMEOUT, || {
                let curl = || outside.inside(["curl", "-s", "--noproxy", "*", "-o/dev/null", "-w%{http_code}", "-H"]);
                let status = |node: &Sandbox| curl().args([&format!("Host: {host}"), node.address()]).run();
                let statuses = [server, worker].map(|node| status(node).unwrap_or_default());
                ensure!(statuses == expected, "{statuses:?}");
                Ok(())
            })
        };
        create("sticky", "corten", &["affinity=cookie", "limit-rps=many"])?;
        create("other", "nginx", &[])?;
        responds("sticky", ["200", "200"])?;

        server.kill()?;
        upgrade.start_new()?;
        kubectl(server, &["create", "secret", "generic", "users", "--from-literal=auth=ann:{PLAIN}x"])?;
        create("basic", "corten", &["auth-type=basic", "auth-secret=users"])?;
        responds("basic", ["401", "503"])?;
        responds("sticky", ["200", "200"])?;
        responds("other", ["404", "404"])?;

        // Only that worker keeps the pods of the release from gaining IPv6.
        let ranges = "set cluster-cidr 10.42.0.0/16,fd00:42::/56 service-cidr 10.53.0.0/16,fd00:43::/112";
        let add_ipv6 = || {
            let command = server.inside([server.program()]).args(["config"]).args(ranges.split(' '));
            command.args(["--data-dir".into(), server.data_dir()])
        };
        let refusal = add_ipv6().fail()?;
        ensure!(refusal.contains("node edge runs a release without dual stack"), "{refusal}");
        kubectl(server, &["delete", "node/edge"])?;
        add_ipv6().run()?;
        eventually("a pod of the release responds over IPv6", TIMEOUT, || {
            let output = "-ojsonpath={.items[0].status.podIPs[1].ip}";
            let address = kubectl(server, &["get", "pods", "-lapp=web", output])?;
            server.testbox(["get", &format!("http://[{address}]:8080/hostname")]).run()
        })
        .map(drop)
    });
}
