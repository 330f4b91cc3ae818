//! One server and one worker, with every kind of client.

use std::fs;

use anyhow::{Result, ensure};
use corten_e2e::advice::Advice;
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_testkit::{Sandbox, eventually};
use serde_json::{Value, json};

use super::{accepts, bearer, certificate, copy_pki, curl, follows, mentions, on_lan, rotate, status, trusted_cas};
use crate::objects::{corten, start, start_pod};

#[test]
fn a_rotation_names_the_users_of_the_old_keys_and_waits_for_them() {
    on_lan(2, |lan| {
        let [server, worker] = [0, 1].map(|index| &lan.hosts[index]);
        start(server, &["--etcd-listen=0.0.0.0:2379"])?;
        worker.import("v1")?;
        lan.join(worker)?;
        kubectl(server, &["cordon", server.node_name()])?;
        let volume = start_pod(server, "client", &[])?.join("var/run/secrets/kubernetes.io/serviceaccount");
        let old_token = bearer(&fs::read_to_string(volume.join("token"))?);
        let old_pki = copy_pki(server)?;
        let old_admin = certificate(&old_pki, "admin");
        let laptop = server.dir().join("laptop.conf");
        fs::copy(server.kubeconfig(), &laptop)?;
        create_token_secret(server)?;

        mentions(&rotate(server, "--force").fail()?, &["--yes"])?;
        mentions(&rotate(server, "--yes --until renew").run()?, &["secret demo/legacy", "Paused"])?;
        ensure!(server.token(["list", "-o", "json"]).run()?.trim() == "[]");
        mentions(&Advice::of(server, "CaRotationUnfinished")?.0, &["corten certificate rotate-ca"])?;
        ensure!(accepts(server, &old_token)? && accepts(server, &old_admin)?);
        let session = sign_in(server, &old_admin)?;
        let refusal = rotate(server, "--observe 1s --timeout 1s").fail()?;
        mentions(&refusal, &["pod demo/client", "secret demo/legacy", "admin.conf at 172.30.", "--force"])?;
        assert_eq!(status(server, "stage")?, "renew");

        kubectl(server, &["delete", "secret", "legacy"])?;
        let legacy = bearer(&create_token_secret(server)?);
        let new_token = eventually("the pod has a new token", TIMEOUT, || {
            let token = bearer(&fs::read_to_string(volume.join("token"))?);
            ensure!(accepts(server, &token)? && !corten(server, "certificate status").run()?.contains("pod demo"));
            Ok(token)
        })?;
        let summary = rotate(server, "--observe 0s").run()?;
        mentions(&summary, &["are refused.", "  demo/client", "requests of system:node:node-2: 2"])?;
        ensure!(!accepts(server, &old_token)? && !accepts(server, &old_admin)?);
        ensure!(accepts(server, &new_token)? && accepts(server, &legacy)?);
        ensure!(!accepts(server, &session)?);
        sign_in(server, &new_token)?;
        mentions(&curl(server, "2379", &old_admin).args(["--tls-max", "1.2"]).fail()?, &["unknown ca"])?;
        follows(worker, server)?;
        eventually("the pod has only the new CA", TIMEOUT, || {
            ensure!(fs::read_to_string(volume.join("ca.crt"))? == trusted_cas(server)?);
            Ok(())
        })?;
        let published =
            server.kubectl(["-nkube-system", "get", "cm/extension-apiserver-authentication", "-oyaml"]).run()?;
        assert_eq!(published.matches("BEGIN CERTIFICATE").count(), 2, "one client CA and one front-proxy CA");
        ensure!(!corten(server, "why -A -o json").output()?.all().contains("CaRotationUnfinished"));

        // The old CA still verifies the server, so only the credential matters.
        curl(server, "6443/api", &legacy).args(["--cacert"]).args([old_pki.join("ca.crt")]).run()?;
        let on_laptop = |words: &str| server.kubectl(words.split(' ')).args(["--kubeconfig"]).args([&laptop]);
        mentions(&on_laptop("get --raw /api").fail()?, &["You must be logged in"])?;
        on_laptop("config unset users.kubernetes-admin").run()?;
        on_laptop(&format!("config set-credentials kubernetes-admin --token {}", legacy[1])).run()?;
        on_laptop("get --raw /api").run()?;
        let update = |fingerprint: &str| {
            server
                .inside([server.program()])
                .args(["certificate", "update-kubeconfig", fingerprint])
                .env("KUBECONFIG", &laptop)
        };
        mentions(&update(&"0".repeat(64)).fail()?, &["has no CA with the fingerprint"])?;
        update(&status(server, "fingerprint")?).run()?;
        let view = "config view --raw -ojsonpath={..certificate-authority-data}";
        assert_eq!(on_laptop(view).run()?, server.kubectl(view.split(' ')).run()?);
        on_laptop("get --raw /api").run()?;
        let as_user = server.inside([server.program()]).args(["certificate", "rotate-ca", "--yes", "--kubeconfig"]);
        mentions(&as_user.args([&laptop]).fail()?, &["cannot get path"])
    });
}

/// Returns its token.
fn create_token_secret(server: &Sandbox) -> Result<String> {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "legacy", "annotations": {"kubernetes.io/service-account.name": "default"}}});
    let output = "-ogo-template={{.data.token | base64decode}}";
    server.kubectl(["-ndemo", "create", "-f-", output]).input(secret.to_string()).run()
}

/// Returns a dashboard session that works.
fn sign_in(server: &Sandbox, credential: &[String]) -> Result<Vec<String>> {
    let code = curl(server, "6443/corten/v1/dashboard", credential).args(["-XPOST"]).run()?;
    let session: Value = serde_json::from_str(&curl(server, "6443/ui/session", &[]).args(["--json", &code]).run()?)?;
    let session = bearer(session["token"].as_str().unwrap());
    ensure!(accepts(server, &session)?);
    Ok(session)
}
