//! Projects of `corten deploy`, whose images are in the cluster's registry.

use super::*;

const PROJECT: &str = "services:
  web: {build: ., command: httpd -f, expose: [80], volumes: ['data:/data'], stop_grace_period: 1s}
volumes: {data: {}}
";
const DEPLOY: &str = "deploy --host http://shop.example.com --no-check";
const RESTORE: &str = "restore latest --namespace demo --yes";

/// Runs a command on a machine that is not a node, in a project whose image has this version.
fn remotely(lan: &Lan, version: &str, words: &str) -> Result<String> {
    let dir = lan.outside.dir().join(NAMESPACE);
    let kubeconfig = lan.outside.dir().join("dev.conf");
    if !dir.exists() {
        fs::create_dir(&dir)?;
        fs::write(dir.join("compose.yaml"), PROJECT)?;
        fs::write(&kubeconfig, corten(lan.server(), "user add dev --role edit --namespace demo").run()?)?;
    }
    let dockerfile = format!("FROM busybox\nRUN echo {version} > /version; head -c 3000000 /dev/urandom > /large\n");
    fs::write(dir.join("Dockerfile"), dockerfile)?;
    let command = lan.outside.inside(["env", "-C"]).args([&dir]).args([lan.outside.program()]).args(words.split(' '));
    command.env("KUBECONFIG", kubeconfig).timeout(6 * TIMEOUT).run()
}

fn image_of_web(server: &Sandbox) -> Result<String> {
    kubectl(server, &["get", "deploy/web", "-ojsonpath={.spec.template.spec.containers[0].image}"])
}

/// Gets or deletes the manifest of a full image name.
fn manifest(server: &Sandbox, verb: &str, image: &str) -> Program {
    let (_, name) = image.split_once('/').unwrap();
    let (_, version) = name.split_once('@').or(name.split_once(':')).unwrap();
    let repository = name.split([':', '@']).next().unwrap();
    server.kubectl([verb, "--raw", &format!("/v2/{repository}/manifests/{version}")])
}

fn runs(server: &Sandbox, namespace: &str, deployment: &str, version: &str) -> Result<()> {
    let cat = exec_in(server, namespace, &format!("deploy/{deployment}"), &["cat", "/version"]);
    eventually("the restored version runs", 3 * TIMEOUT, || {
        ensure!(cat.run()?.trim() == version, "another version runs");
        Ok(())
    })
}

#[test]
fn a_pruned_release_returns_on_three_servers_and_on_another_cluster() {
    check(4, 1, |lan, repository| {
        let [first, second, third, other] = &lan.hosts[..] else { unreachable!() };
        lan.join_server(second)?;
        lan.join_server(third)?;
        remotely(lan, "v1", DEPLOY)?;
        let image = image_of_web(first)?;
        repository.backup(first, "create").run()?;
        for version in ["v2", "v3", "v4"] {
            remotely(lan, version, DEPLOY)?;
        }
        eventually("the first release is pruned", TIMEOUT, || {
            corten(first, "registry prune").run()?;
            manifest(third, "get", &image).fail()
        })?;
        repository.backup(third, RESTORE).run()?;
        assert_eq!(image_of_web(first)?, image);
        for server in [first, second, third] {
            manifest(server, "get", &image).run()?;
        }
        runs(first, NAMESPACE, "web", "v1")?;

        destroy(&lan.hosts[..3])?;
        crate::objects::start(other, &[])?;
        corten(other, "config set image-isolation true").run()?;
        repository.backup(other, "restore latest --namespace demo --into copy").run()?;
        runs(other, "copy", "web", "v1")?;
        manifest(other, "get", &image).fail().context("an unrelated namespace has got the image")?;
        let output = repository.backup(other, RESTORE).run()?;
        ensure!(output.contains("is renamed to localhost:6443/demo/"), "{output}");
        runs(other, NAMESPACE, "web", "v1")?;

        // The stored release has the image's former name, and that of the copy is the original's.
        let restored = image_of_web(other)?;
        corten(other, "app -p demo env set A=1 --no-check").timeout(6 * TIMEOUT).run()?;
        assert_eq!(image_of_web(other)?, restored);
        runs(other, NAMESPACE, "web", "v1")?;
        let refusal = corten(other, "app -p copy env set A=1").fail()?;
        ensure!(refusal.contains("run `corten deploy` once"), "{refusal}");
        corten(other, "app -p copy remove --yes").timeout(6 * TIMEOUT).run().map(drop)
    });
}

#[test]
fn only_missing_tags_return_and_a_full_registry_changes_nothing() {
    check(2, 1, |lan, repository| {
        let [server, small] = &lan.hosts[..] else { unreachable!() };
        let [moved, deleted, lost] = ["moved", "deleted", "lost"].map(|tag| format!("localhost:6443/demo/app:{tag}"));
        remotely(lan, "v1", "build -t app:moved -t app:deleted .")?;
        let first = manifest(server, "get", &deleted).run()?;
        let pod = json!({"restartPolicy": "Never", "volumes": [{"name": "files", "image": {"reference": deleted}}],
            "containers": [{"name": "a", "image": moved}, {"name": "b", "image": lost}]});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "report"},
            "spec": {"suspend": true, "template": {"spec": pod}}});
        server.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(job.to_string()).run()?;
        repository.backup(server, "create").run()?;
        remotely(lan, "v2", "build -t app:moved .")?;
        let second = manifest(server, "get", &moved).run()?;
        manifest(server, "delete", &deleted).run()?;
        corten(server, "registry prune").run()?;

        let output = repository.backup(server, RESTORE).fail()?;
        ensure!(output.contains(&format!("warning: image {lost}")) && output.contains("the 1 failures"), "{output}");
        assert_ne!(first, second);
        assert_eq!(manifest(server, "get", &deleted).run()?, first);
        assert_eq!(manifest(server, "get", &moved).run()?, second);

        small.limit_disk(256)?;
        small.start()?;
        let output = repository.backup(small, RESTORE).fail()?;
        ensure!(output.contains("no object or volume was changed") && output.contains("disk space"), "{output}");
        small.kubectl(["get", "namespace", NAMESPACE]).fail().map(drop)
    });
}

#[test]
fn a_restored_preview_expires_unless_it_was_made_permanent() {
    check(1, 1, |lan, repository| {
        let server = lan.server();
        let job = "job/pr-1-compose-expiry";
        let ttl = || kubectl(server, &["get", job, "-ojsonpath={.spec.ttlSecondsAfterFinished}"]);
        let expire = || {
            kubectl(server, &["patch", job, "-p", r#"{"spec": {"ttlSecondsAfterFinished": 0}}"#])?;
            eventually("the preview is removed", 2 * TIMEOUT, || {
                let left = kubectl(server, &["get", "all,pvc,secrets,configmaps,ingresses,networkpolicies", "-oname"])?;
                ensure!(!left.contains("pr-1"), "{left}");
                Ok(())
            })
        };
        remotely(lan, "v1", "deploy -p pr-1 --ttl 1h --host http://pr-1.example.com --no-check")?;
        repository.backup(server, "create").run()?;
        expire()?;
        repository.backup(server, RESTORE).run()?;
        runs(server, NAMESPACE, "pr-1-web", "v1")?;
        ensure!((3500..=3600).contains(&ttl()?.parse::<u32>()?), "{}", ttl()?);
        expire()?;

        repository.backup(server, RESTORE).run()?;
        kubectl(server, &["delete", job, "--cascade=orphan"])?;
        let output = repository.backup(server, RESTORE).run()?;
        ensure!(output.contains("no longer a preview") && ttl().is_err(), "{output}");

        // Only a volume that the backup does not know is left.
        remotely(lan, "v1", "compose -p pr-1 down -v")?;
        fs::write(lan.outside.dir().join("demo/compose.yaml"), PROJECT.replace("data", "later"))?;
        remotely(lan, "v1", "compose -p pr-1 up --wait")?;
        remotely(lan, "v1", "compose -p pr-1 down")?;
        let output = repository.backup(server, RESTORE).run()?;
        ensure!(output.contains("no longer a preview") && ttl().is_err(), "{output}");
        Ok(())
    });
}

#[test]
fn a_namespace_gets_its_images_but_not_those_of_its_neighbour_or_predecessor() {
    check(2, 1, |lan, repository| {
        let [server, other] = &lan.hosts[..] else { unreachable!() };
        let run = |words: &str| server.kubectl(words.split(' ')).run();
        let recreate = || {
            run("delete namespace demo")?;
            run("create namespace demo")?;
            run("create rolebinding dev -n demo --user dev --clusterrole edit")
        };
        let [neighbour, predecessor] = ["default/app", "demo/old"].map(|name| format!("localhost:6443/{name}:1"));
        corten(server, "config set image-isolation true").run()?;
        run("create rolebinding dev -n default --user dev --clusterrole edit")?;
        remotely(lan, "secret", &format!("build -t {neighbour} -t {predecessor} ."))?;
        recreate()?;
        remotely(lan, "v1", DEPLOY)?;
        run(&format!("create deployment names -n demo --replicas 0 --image {neighbour} --image {predecessor}"))?;
        repository.backup(server, "create").run()?;

        recreate()?;
        repository.backup(server, RESTORE).run()?;
        runs(server, NAMESPACE, "web", "v1")?;

        crate::objects::start(other, &[])?;
        let output = repository.backup(other, RESTORE).fail()?;
        ensure!(output.contains("the 2 failures"), "{output}");
        let catalog: Value = serde_json::from_str(&other.kubectl(["get", "--raw", "/v2/_catalog"]).run()?)?;
        assert_eq!(catalog["repositories"], json!(["demo/demo-web"]));
        Ok(())
    });
}
