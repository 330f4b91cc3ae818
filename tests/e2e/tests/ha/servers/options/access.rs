//! The ConfigMap of the options, and the commands with a kubeconfig.

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::{Value, json};

use super::super::{assert_mentions, check};
use super::{config, option, write_file};

/// Creates a service account, and returns the path of its kubeconfig.
fn account(server: &Sandbox, name: &str) -> Result<String> {
    server.kubectl(["create", "serviceaccount", name]).run()?;
    let token = server.kubectl(["create", "token", name]).run()?;
    let mut kubeconfig: Value = serde_json::from_str(&server.kubectl(["config", "view", "--raw", "-ojson"]).run()?)?;
    kubeconfig["users"][0]["user"] = json!({"token": token.trim()});
    write_file(server, name, &kubeconfig.to_string())
}

fn kubectl(server: &Sandbox, words: &str) -> Program {
    server.kubectl(words.split(' '))
}

mod smoke {
    use super::*;

    #[test]
    fn every_write_is_validated_and_can_be_undone() {
        check(1, |lan| {
            let server = lan.server();
            server.start()?;
            let state = || kubectl(server, "get -n kube-system configmap/corten-config -ojson").run();
            let secrets = || kubectl(server, "get -n kube-system secrets -l config.corten.dev/option -oname").run();
            let (before, file) = (state()?, write_file(server, "registries.yaml", "mirrors: {}")?);
            let patch = |data: &str| {
                kubectl(server, &format!(r#"patch -n kube-system configmap corten-config -p {{"data":{data}}}"#))
            };
            for (program, expected) in [
                (config(server, &format!("set private-registry {file} overlay-port 0")), "invalid value '0'"),
                (config(server, "set overlay-prot 1"), "did you mean \"overlay-port\"?"),
                (config(server, "set max-pods 1"), "not a cluster option"),
                (config(server, "unset service-cidr"), "is fixed"),
                (config(server, "set oidc-ca-file /nonexistent"), "No such file"),
                (patch(r#"{"overlay":"ipsec"}"#), "expected vxlan, wireguard or host-gw"),
                (patch(r#"{"private-registry":"absent"}"#), "must name an immutable Secret"),
                (kubectl(server, "delete -n kube-system configmap corten-config"), "corten config unset"),
            ] {
                assert_mentions(&program.fail()?, &[expected]);
            }
            assert_eq!((state()?, secrets()?), (before, String::new()));

            assert_eq!(option(server, "audit-log-maxsize")?, "100 from default");
            assert_mentions(&config(server, "get snapshot-dir").run()?, &["default: snapshots in the data directory"]);

            patch(r#"{"snapshot-retention":"7"}"#).run()?;
            assert_eq!(option(server, "snapshot-retention")?, "7 from ConfigMap edit");
            config(server, &format!("set private-registry {file}")).run()?;
            let (first, secret) = (option(server, "private-registry")?, secrets()?);
            assert_mentions(
                &kubectl(server, &format!("delete -n kube-system {}", secret.trim())).fail()?,
                &["holds the cluster's"],
            );
            write_file(server, "registries.yaml", "configs: {}")?;
            let report: Value =
                serde_json::from_str(&config(server, &format!("set private-registry {file} -o json")).run()?)?;
            ensure!(option(server, "private-registry")? != first);
            let undo = server.inside([server.program()]).args([
                "undo",
                "--yes",
                &report["revision"].to_string(),
                "--data-dir",
            ]);
            undo.args([server.data_dir()]).run()?;
            assert_eq!(option(server, "private-registry")?, first);
            Ok(())
        });
    }

    #[test]
    fn commands_work_with_a_kubeconfig_as_far_as_roles_allow() {
        check(1, |lan| {
            let server = lan.server();
            lan.start(&["--snapshot-interval=1s"])?;
            let [editor, viewer, admin] = ["editor", "viewer", "admin"].map(|name| account(server, name));
            let (editor, viewer, admin) = (editor?, viewer?, admin?);
            for (name, role) in [("editor", "edit"), ("viewer", "corten:status-viewer"), ("admin", "cluster-admin")] {
                kubectl(
                    server,
                    &format!("create clusterrolebinding {name} --clusterrole={role} --serviceaccount=default:{name}"),
                )
                .run()?;
            }
            eventually("pods are admitted", TIMEOUT, || kubectl(server, "run web --image=localhost/absent").run())?;
            let corten = |kubeconfig: &str, words: &str| {
                lan.outside.inside([server.program()]).args(words.split(' ')).args(["--kubeconfig", kubeconfig])
            };
            for (words, expected) in [
                ("status", "node-1: Ready"),
                ("doctor", "last report of every node"),
                ("member list", "node-1"),
                ("snapshot list", ".snapshot"),
                ("explain-scheduling web", "was given node node-1"),
            ] {
                eventually(words, TIMEOUT, || {
                    corten(&viewer, words).run()?.contains(expected).then_some(()).context(expected)
                })?;
                assert_mentions(&corten(&editor, words).fail()?, &["system:serviceaccount:default:editor"]);
            }
            let save = format!("snapshot save {}", server.dir().join("remote.snapshot").display());
            for (words, expected) in
                [(&*save, "Saved"), ("token create", ""), ("token list", "EXPIRES"), ("config get", "overlay-port")]
            {
                assert_mentions(&corten(&admin, words).run()?, &[expected]);
                corten(&viewer, words).fail()?;
            }
            assert_mentions(
                &corten(&admin, "token create").output()?.stderr,
                &[&format!("corten join {} ", server.url())],
            );

            // The permission to write every ConfigMap does not include the options.
            let set = "config set snapshot-retention 3";
            assert_mentions(&corten(&editor, set).fail()?, &["cannot update resource \"options\""]);
            let patch = kubectl(
                server,
                r#"patch -n kube-system configmap corten-config -p {"data":{"snapshot-retention":"3"}}"#,
            );
            assert_mentions(&patch.env("KUBECONFIG", &editor).fail()?, &["cannot update resource \"options\""]);
            let rule = json!({"apiGroups": ["config.corten.dev"], "resources": ["options"], "resourceNames": ["snapshot-retention"], "verbs": ["update"]});
            let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "retention"}, "rules": [rule]});
            kubectl(server, "create -f -").input(role.to_string()).run()?;
            kubectl(
                server,
                "create clusterrolebinding retention --clusterrole=retention --serviceaccount=default:editor",
            )
            .run()?;
            corten(&editor, set).run()?;
            assert_eq!(option(server, "snapshot-retention")?, "3 from user system:serviceaccount:default:editor");
            corten(&editor, "config set snapshot-interval 0").fail().map(drop)
        });
    }
}
