//! A repository in a real seaweedfs, which has the bucket in the host name.

use super::*;
use crate::backup::s3::{ACCESS_KEY, DOMAIN, SECRET_KEY, serve};

#[test]
fn a_backup_outlasts_an_outage_of_its_bucket() {
    let Some(weed) = Sandbox::tool("CORTEN_SEAWEEDFS") else { return };
    check(1, 1, |lan, repository| {
        let host = lan.server();
        let (_server, url) = serve(&lan.outside, &weed)?;
        let with_key = |program: Program| {
            program
                .env("AWS_ACCESS_KEY_ID", ACCESS_KEY)
                .env("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
                .env("AWS_SESSION_TOKEN", "")
        };
        // No name server has the bucket's host name, so the server is also the proxy.
        let backup = |words: &str| {
            let flags = format!(
                "--repository s3://backups/a/b --s3-endpoint http://{DOMAIN} --s3-virtual-hosted --s3-checksums"
            );
            let program = with_key(corten(host, &format!("backup {words} {flags}")))
                .args([Path::new("--password-file"), &repository.password]);
            let program = ["HTTP_PROXY", "http_proxy"].iter().fold(program, |program, name| program.env(name, &url));
            program.env("NO_PROXY", "").env("no_proxy", "").timeout(4 * TIMEOUT)
        };
        let outage = "nft 'table ip outage { chain c { type filter hook output priority 0; tcp dport 8333 reject with tcp reset; }; }'";
        let hook = r#"["sh", "-c", "touch /a/reached; until test -e /a/continue; do usleep 10000; done"]"#;
        start_counter(host, "node-1", &json!({"pre.hook.backup.velero.io/command": hook}), &json!({}))?;
        sh(host, NAMESPACE, "mkdir /b/files; for i in $(seq 300); do echo $i > /b/files/$i; done")?;
        let before = count(host)?;
        let log = host.dir().join("backup.log");
        let create = host.in_background(&backup("create"), &log)?;
        eventually("the backup has begun", 2 * TIMEOUT, || sh(host, NAMESPACE, "test -e /a/reached"))?;
        host.inside(["sh", "-c", outage]).run()?;
        sh(host, NAMESPACE, "touch /a/continue; sleep 20")?;
        ensure!(create.is_running()?, "{}", fs::read_to_string(&log)?);
        host.inside(["nft", "delete", "table", "ip", "outage"]).run()?;
        ensure!(create.wait(4 * TIMEOUT)? == 0, "{}", fs::read_to_string(&log)?);
        ensure!(!corten(host, "status").run()?.contains("VolumesNotBackedUp"));

        backup("create").run()?;
        let saved = before..=count(host)?;
        for command in ["prune", "verify", "restore latest --namespace demo --into copy"] {
            backup(command).run()?;
        }
        starts_between(host, "copy", saved)?;
        assert_eq!(sh(host, "copy", "cat /b/files/* | sha256sum")?, sh(host, NAMESPACE, "cat /b/files/* | sha256sum")?);
        let restic =
            lan.outside.inside([&repository.restic]).args(["--no-cache", "--repo", &format!("s3:{url}/backups/a/b")]);
        with_key(restic)
            .env("RESTIC_PASSWORD_FILE", &repository.password)
            .env("NO_PROXY", "*")
            .args(["check", "--read-data"])
            .run()
            .map(drop)
    });
}
