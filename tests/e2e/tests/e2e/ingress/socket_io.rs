//! Socket.IO in two pods. Its sessions begin with several requests.

use std::os::unix::fs::symlink;
use std::time::Duration;

use anyhow::ensure;
use corten_testkit::Sandbox;

use super::{apply, check, curl, expect, run, script};

const DEPLOYMENT: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: main
        image: node:26
        imagePullPolicy: Never
        command:
        - node
        - -e
        - require("socket.io")(8080).on("connection", (s) => s.on("pod", (reply) => reply(os.hostname())))
        workingDir: /app
        volumeMounts: [{name: app, mountPath: /app, readOnly: true}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
      volumes: [{name: app, hostPath: {path: PACKAGES}}]
"#;

#[test]
fn clients_connect_only_with_affinity() {
    let Some(packages) = Sandbox::tool("CORTEN_SOCKET_IO") else { return };
    let Some(images) = Sandbox::tool("CORTEN_SHOP_IMAGES") else { return };
    check(1, |lan| {
        let server = lan.server();
        lan.start(&[])?;
        let import = server.corten_image(["import", "--data-dir"]).args([server.data_dir(), images.join("libc6")]);
        import.timeout(Duration::from_mins(3)).run()?;
        apply(server, &DEPLOYMENT.replace("PACKAGES", &packages.to_string_lossy()))?;
        run(server, "expose deployment web --port=80 --target-port=8080")?;
        run(server, "rollout status deployment/web")?;
        for (host, annotation) in
            [("none", "affinity="), ("cookie", "affinity=cookie"), ("hash", "upstream-hash-by=$remote_addr")]
        {
            run(
                server,
                &format!(
                    "create ingress {host} --rule={host}/*=web:80 --annotation=nginx.ingress.kubernetes.io/{annotation}"
                ),
            )?;
            expect(&curl(lan, server.address(), &format!("http://{host}/socket.io/")), "Transport unknown")?;
        }
        symlink(packages.join("node_modules"), server.dir().join("node_modules"))?;
        let counts = script(lan, "socket-io.mjs").run()?;
        let expected = "none: 0 clients, 0 pods\ncookie: 10 clients, 2 pods\nhash: 10 clients, 1 pods\n";
        ensure!(counts == expected, "{counts}");
        Ok(())
    });
}
