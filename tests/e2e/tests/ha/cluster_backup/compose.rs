//! A compose project with a built image and a published port.

use super::*;

const PROJECT: &str = "services:
  web: {build: ., command: httpd -f -h /data, ports: ['8080:80'], volumes: ['data:/data'], stop_grace_period: 1s}
volumes: {data: {}}
";

#[test]
fn a_project_returns_with_its_removed_image_and_a_copy_leaves_it_its_port() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        let dir = host.dir().join("shop");
        fs::create_dir(&dir)?;
        fs::write(dir.join("compose.yaml"), PROJECT)?;
        let compose = |project: &str, words: &[&str]| {
            let flags = [
                Path::new("compose"),
                Path::new("--data-dir"),
                &host.data_dir(),
                Path::new("-f"),
                &dir.join("compose.yaml"),
            ];
            host.inside([host.program()]).args(flags).args(["-p", project]).args(words).timeout(4 * TIMEOUT)
        };
        let release = |version: &str| {
            fs::write(dir.join("Dockerfile"), format!("FROM busybox\nRUN echo {version} > /version\n"))?;
            compose("shop", &["up", "-d", "--build", "--wait"]).run()?;
            compose("shop", &["exec", "web", "cp", "/version", "/data/index.html"]).run()
        };
        release("v1")?;
        let image = host.kubectl(["-n", "shop", "get", "deploy/web", "-ojsonpath={..containers[0].image}"]).run()?;
        repository.backup(host, "create").run()?;
        release("v2")?;
        compose("shop", &["down", "--volumes"]).run()?;
        corten(host, &format!("image rm --force {image}")).run()?;
        assert_eq!(corten(host, "image ls").run()?.matches("shop-web").count(), 1);
        ensure!(repository.backup(host, "restore  --namespace shop --yes").fail()?.contains("the ID is empty"));

        let output = repository.backup(host, "restore latest --namespace shop --into copy").run()?;
        ensure!(output.contains("the public ports of Service web-published"), "{output}");
        repository.backup(host, "restore latest --namespace shop").run()?;
        for project in ["copy", "shop"] {
            let cat = compose(project, &["exec", "web", "cat", "/version", "/data/index.html"]);
            assert_eq!(eventually("the service runs", 2 * TIMEOUT, || cat.run())?, "v1\nv1\n");
        }
        compose("copy", &["exec", "web", "rm", "/data/index.html"]).run()?;
        let get =
            host.inside(["curl", "-fsS", "--noproxy", "*", "--max-time", "5", &format!("{}:8080", host.address())]);
        assert_eq!(eventually("the port responds", TIMEOUT, || get.run())?, "v1\n");
        assert_eq!(host.corten("run", ["--rm", "shop-web", "cat", "/version"]).run()?, "v2\n", "the tag stays");
        Ok(())
    });
}
