//! The main path, for the default profile.

use std::fs;

use anyhow::ensure;
use corten_e2e::cluster::{TIMEOUT, from_client, get, kubectl};
use corten_e2e::servers::leader;
use corten_testkit::{Sandbox, eventually};

use super::super::{assert_mentions, check, containers, create_namespace, deploy};
use super::{AUDIT_POLICY, config, doctor, option, starts, wait_for_servers, write_file};

/// Returns when a server began to restart for new options, and when it served again.
fn restart_for_options(server: &Sandbox) -> Option<(String, String)> {
    let log = server.log();
    let mut lines = log.lines();
    let mut time = |text| Some(lines.find(|line| line.contains(text))?.split(' ').next()?.to_owned());
    time("options changed; restarting").zip(time("the API is served"))
}

#[test]
fn the_options_of_one_server_apply_to_all_nodes() {
    check(4, |lan| {
        let (servers, worker) = (&lan.hosts[..3], &lan.hosts[3]);
        let first = lan.server();
        lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
        let (audit_log, snapshots) = (first.dir().join("audit.log"), first.dir().join("snapshots"));
        let files = [
            ("audit-policy-file", AUDIT_POLICY),
            ("snapshot-passphrase-file", "correct horse"),
            ("private-registry", "mirrors: {first.test: {endpoint: ['http://127.0.0.1:1']}}"),
        ];
        let mut flags = vec![
            format!("--audit-log-path={}", audit_log.display()),
            format!("--snapshot-dir={}", snapshots.display()),
        ];
        for (name, content) in files {
            flags.push(format!("--{name}={}", write_file(first, name, content)?));
        }
        lan.start_servers(3, &flags.iter().map(String::as_str).collect::<Vec<_>>())?;
        lan.join(worker)?;
        assert_eq!(lan.hosts.iter().map(starts).collect::<Vec<_>>(), [1; 4], "a new node starts with the options");
        let labelled = first.kubectl(["get", "nodes", "-l=node-role.kubernetes.io/control-plane", "-oname"]).run()?;
        assert_eq!(labelled, "node/node-1\nnode/node-2\nnode/node-3\n");
        create_namespace(first)?;
        let before = deploy(first)?;

        // An edit of the first server's file reaches every node. The worker gets no other file.
        write_file(first, "private-registry", "mirrors: {edited.test: {endpoint: ['http://127.0.0.1:2']}}")?;
        for host in &lan.hosts[2..] {
            eventually("the node uses the mirror", TIMEOUT, || {
                let error =
                    host.corten_image(["pull", "edited.test/app", "--data-dir"]).args([host.data_dir()]).fail()?;
                ensure!(error.contains("127.0.0.1:2"), "{error}");
                Ok(())
            })?;
        }
        let cache = fs::read_to_string(worker.data_dir().join("cluster-config.json"))?;
        ensure!(
            cache.contains("private-registry") && !cache.contains("audit") && !cache.contains("snapshot"),
            "{cache}"
        );
        assert_mentions(&config(worker, "set overlay-port 1").fail()?, &["this machine is a worker"]);

        // Changed flags of a follower.
        let follower = &servers[(leader(servers)? + 1) % 3];
        follower.terminate()?;
        let flags = ["--detach", "--load-balancer-pool=172.30.0.200-172.30.0.200", "--overlay-port=4790"];
        follower.corten("up", flags).timeout(TIMEOUT).run()?;
        wait_for_servers(follower)?;
        assert_eq!(option(first, "overlay-port")?, format!("4790 from server {}", follower.node_name()));
        for host in &lan.hosts {
            eventually("the node uses the port", TIMEOUT, || {
                ensure!(host.inside(["ip", "-d", "link", "show", "type", "vxlan"]).run()?.contains("dstport 4790"));
                Ok(())
            })?;
        }
        assert_eq!(lan.hosts.iter().map(starts).collect::<Vec<_>>(), [2; 4]);
        let mut restarts: Vec<(String, String)> = servers.iter().filter_map(restart_for_options).collect();
        restarts.sort();
        ensure!(restarts.len() == 2 && restarts[0].1 < restarts[1].0, "they overlap: {restarts:?}");
        assert_eq!(containers(first)?, before);
        for pod in &before {
            eventually("the pods reach each other", TIMEOUT, || {
                from_client(first, &["get", &format!("http://{}:8080/", pod.0.ip)])
            })?;
        }
        for server in servers {
            kubectl(server, &["create", "secret", "generic", &format!("through-{}", server.node_name())])?;
            ensure!(!doctor(server)?.contains("Option"), "{}", doctor(server)?);
        }
        eventually("every server audits", TIMEOUT, || {
            let log = fs::read_to_string(&audit_log)?;
            ensure!(servers.iter().all(|server| log.contains(&format!("through-{}", server.node_name()))));
            Ok(())
        })?;

        // The pool and the backups outlast the leader and the first server's files.
        files.iter().try_for_each(|(name, _)| fs::remove_file(first.dir().join(name)))?;
        let old = leader(servers)?;
        servers[old].kill()?;
        let survivor = &servers[leader(servers)?];
        kubectl(survivor, &["create", "service", "loadbalancer", "pooled", "--tcp=81"])?;
        eventually("the Service has the pool's address", TIMEOUT, || {
            ensure!(
                get(survivor, &["service/pooled"])?["status"]["loadBalancer"]["ingress"][0]["ip"] == "172.30.0.200"
            );
            Ok(())
        })?;
        config(survivor, "set snapshot-interval 1s").run()?;
        let saved = eventually("the new leader saves a snapshot", TIMEOUT, || {
            let names = fs::read_dir(&snapshots)?.flatten().map(|entry| entry.path());
            let mut names = names.filter(|path| {
                path.file_name().is_some_and(|name| name.to_string_lossy().contains(survivor.node_name()))
            });
            names.next().ok_or_else(|| anyhow::anyhow!("none"))
        })?;
        let restore =
            worker.inside([worker.program()]).args(["snapshot", "restore"]).args([saved]).args(["--data-dir"]);
        assert_mentions(&restore.args([worker.dir().join("restored")]).fail()?, &["passphrase is missing or wrong"]);
        Ok(())
    });
}
