//! Images through the docker CLI and `corten image`, with Debian's docker-registry.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Background, Sandbox, eventually};
use serde_json::json;

use crate::common::Host;

/// `jane:secret`
pub(crate) const HTPASSWD: &str = "jane:$2b$04$lhY3YtwlvViPvh3nJCYo3eaK/h1YbtyLwitVu7CRQzonJx8Ef/iCK\n";
const LIST: &str = "docker images --format '{{.Repository}}:{{.Tag}}'";

/// Starts a registry at `localhost:5000`, and returns it with a host.
pub(crate) fn with_registry(needs_password: bool) -> Result<Option<(Host, Background)>> {
    let Some((program, host)) = Sandbox::tool("CORTEN_REGISTRY").zip(Host::start()?) else { return Ok(None) };
    let storage = json!({"filesystem": {"rootdirectory": "registry"}});
    let mut config = json!({"version": "0.1", "storage": storage, "http": {"addr": "127.0.0.1:5000"}});
    if needs_password {
        host.write("htpasswd", HTPASSWD)?;
        config["auth"] = json!({"htpasswd": {"realm": "test", "path": "htpasswd"}});
    }
    host.write("registry.yml", &config.to_string())?;
    let serve = host.program([program]).args(["serve", "registry.yml"]);
    let process = host.sandbox.in_background(&serve, &host.sandbox.dir().join("registry.log"))?;
    eventually("the registry listens", Duration::from_secs(60), || {
        host.sandbox.enter(|| Ok(TcpStream::connect("127.0.0.1:5000")?))
    })?;
    Ok(Some((host, process)))
}

/// Runs a script that must succeed, and checks that its output has all phrases.
fn prints(host: &Host, script: &str, phrases: &[&str]) -> Result<()> {
    let output = host.sh(&format!("exec 2>&1; {script}"))?;
    ensure!(phrases.iter().all(|phrase| output.contains(phrase)), "`{script}` lacks one of {phrases:?}:\n{output}");
    Ok(())
}

fn fails(host: &Host, command: &str, phrase: &str) -> Result<()> {
    prints(host, &format!("! {command}"), &[phrase])
}

/// Returns the command line of `corten image VERB`.
fn corten_image(host: &Host, verb: &str) -> String {
    format!("'{}' image {verb} --data-dir '{}'", host.sandbox.program().display(), host.sandbox.data_dir().display())
}

fn id(host: &Host, name: &str) -> Result<String> {
    host.sh(&format!("docker image inspect -f '{{{{.Id}}}}' {name}"))
}

#[test]
fn images_are_listed_tagged_imported_and_removed() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let busybox = id(&host, "busybox")?;
    assert_eq!(id(&host, &busybox[7..19])?, busybox);
    let fields = "{{.RepoTags}} {{.RepoDigests}} {{.Config.Cmd}} {{.Os}} {{len .RootFS.Layers}}";
    assert_eq!(host.sh(&format!("docker image inspect -f '{fields}' busybox"))?, "[busybox:latest] [] [sh] linux 1");
    let row = host.sh("docker images --tree busybox | grep ^busybox")?;
    assert!(row.split_whitespace().nth(3).is_some_and(|content_size| content_size.ends_with("MB")), "{row}");
    fails(&host, "docker image inspect absent", "No such image: absent:latest")?;

    host.write("files/a", "12345")?;
    let import = "tar -C files -cz a | docker import -m note -c 'LABEL team=a' -c 'CMD [\"x\"]' -";
    let old = host.sh(&format!("{import} team/app:1"))?;
    assert_eq!(host.sh("docker image inspect -f '{{.Size}} {{.Config.Cmd}} {{.Comment}}' team/app:1")?, "5 [x] note");
    assert_eq!(host.sh("docker history --format '{{.Size}} {{.Comment}}' team/app:1")?, "5B note");
    let from_xz = host.sh("tar -C files -cJ a | docker import -")?;
    assert_eq!(host.sh(&format!("docker history --format '{{{{.Size}}}}' {from_xz}; docker rmi {from_xz} >&2"))?, "5B");
    fails(&host, "docker import -c 'RUN true' - < /dev/null", "not a valid change command")?;
    fails(&host, "docker import - junk < <(seq 1000)", "layer")?;
    let new = host.sh(&format!("{import} team/app:1"))?;
    host.sh("docker tag team/app:1 team/app:2; docker tag team/app:1 other")?;
    for (filter, expected) in [
        ("reference=busy*", "busybox:latest"),
        ("reference=*/app", "team/app:1 team/app:2"),
        ("dangling=true", "<none>:<none>"),
        ("label=team=a -f dangling=false", "other:latest team/app:1 team/app:2"),
        ("label=team -f before=other", "<none>:<none>"),
        (&format!("since={old}"), "other:latest team/app:1 team/app:2"),
    ] {
        assert_eq!(host.sh(&format!("{LIST} -f '{}' | sort | xargs", filter.replace(" -f ", "' -f '")))?, expected);
    }
    prints(&host, "docker system df --format '{{.Type}} {{.TotalCount}}'", &["Images 4"])?;

    fails(&host, &format!("docker rmi {new}"), "image is referenced in multiple repositories")?;
    assert_eq!(host.sh("docker rmi other")?, "Untagged: other:latest");
    prints(&host, "docker image prune -f --filter label=absent", &["Total reclaimed space: 0B"])?;
    prints(&host, "docker image prune -f", &[&format!("deleted: {old}")])?;
    assert_eq!(
        host.sh(&format!("docker rmi -f {new}"))?,
        format!("Untagged: team/app:1\nUntagged: team/app:2\nDeleted: {new}")
    );
    assert_eq!(host.sh(&format!("{LIST} | sort | xargs"))?, "busybox:latest localhost/testbox:v1");
    let events =
        format!("docker events --since 1 --until $(date +%s.%N) -f image={new} --format '{{{{.Action}}}}' | xargs");
    assert_eq!(host.sh(&events)?, "tag import tag tag untag untag untag delete");
    fails(&host, "docker search busybox", "not supported by Corten")
}

#[test]
fn saved_images_load_with_and_without_names() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let busybox = id(&host, "busybox")?;
    host.sh(&format!("{} {} busybox:2", corten_image(&host, "tag"), &busybox[7..19]))?;
    host.sh(&format!("docker save busybox localhost/testbox:v1 -o all.tar; docker save {busybox} -o unnamed.tar"))?;
    host.sh(&format!("{} busybox:2 -o one.tar; docker save busybox:2 | cmp - one.tar", corten_image(&host, "save")))?;
    // Other tools read both formats.
    prints(&host, "crane validate --tarball one.tar", &["PASS"])?;
    prints(&host, "oras manifest fetch --oci-layout one.tar:2", &[&busybox])?;
    fails(&host, "docker save absent:1 -o absent.tar", "No such image: absent:1")?;

    host.sh("docker image prune -af")?;
    assert_eq!(host.sh(&format!("{LIST}; ls '{}/images/blobs/sha256'", host.sandbox.data_dir().display()))?, "");
    assert_eq!(host.sh("docker load -i unnamed.tar")?, format!("Loaded image ID: {busybox}"));
    assert_eq!(host.sh(LIST)?, "<none>:<none>");
    fails(&host, "docker load < <(head -c 100000 all.tar)", "the archive")?;
    let loaded = "Loaded image: busybox:2\nLoaded image: busybox:latest\nLoaded image: localhost/testbox:v1";
    assert_eq!(host.sh("xz -0 < all.tar | docker load")?, loaded);
    assert_eq!(id(&host, "busybox:2")?, busybox);
    let inspect = "docker image inspect busybox:2";
    assert_eq!(host.sh(inspect)?, host.sh(&format!("docker load -qi one.tar >&2; {inspect}"))?);
    prints(&host, "docker tag localhost/testbox:v1 busybox:2; docker load -i one.tar", &["renaming the old one"])?;

    // An image without a creation time is not older than anything.
    host.write("undated/config", r#"{"rootfs": {"type": "layers"}}"#)?;
    host.write("undated/manifest.json", r#"[{"Config": "config", "RepoTags": ["undated:1"], "Layers": []}]"#)?;
    host.sh("tar -C undated -c . | docker load")?;
    assert_eq!(host.sh(&format!("{LIST} -f until=1h -f until=1s undated"))?, "");
    fails(&host, "docker rmi --platform windows/amd64 busybox:2", "does not match the specified platform")?;
    assert_eq!(host.sh(&format!("docker image prune -af --filter until=1s >&2; {LIST} undated"))?, "undated:1");
    Ok(())
}

#[test]
fn pushed_images_are_compressed_and_keep_their_digest() -> Result<()> {
    let Some((host, _registry)) = with_registry(false)? else { return Ok(()) };
    // The layer is large enough to be unpacked during its download.
    let app = host.sh("seq 1000000 > big; tar -c big | docker import - localhost:5000/aa:1")?;
    prints(&host, "docker push localhost:5000/aa:1", &["Pushed", "1: digest: sha256:"])?;
    prints(
        &host,
        "crane validate --remote localhost:5000/aa:1; crane manifest localhost:5000/aa:1",
        &["PASS", "tar+gzip"],
    )?;
    let digest = host.sh("crane digest localhost:5000/aa:1")?;
    let digests = "docker image inspect -f '{{.RepoDigests}}' localhost:5000/aa:1";
    assert_eq!(host.sh(digests)?, format!("[localhost:5000/aa@{digest}]"));
    assert!(!host.sh("docker pull localhost:5000/aa:1")?.contains("Pull complete"));
    prints(&host, "docker push localhost:5000/aa:1", &["Layer already exists", &digest])?;
    host.sh("docker tag localhost:5000/aa:1 localhost:5000/bb:1; docker tag localhost:5000/aa:1 localhost:5000/bb:2")?;
    prints(&host, "docker push -a localhost:5000/bb", &["Mounted from aa", &format!("2: digest: {digest}")])?;
    fails(&host, "docker push localhost:5000/aa:2", "tag does not exist: localhost:5000/aa:2")?;

    host.sh(&format!("docker rmi -f {app}"))?;
    let pulled = ["1: Pulling from aa", "Pull complete", &format!("Digest: {digest}"), "Downloaded newer image"];
    prints(&host, "docker pull localhost:5000/aa:1", &pulled)?;
    prints(&host, "docker pull localhost:5000/aa:1", &["Image is up to date for localhost:5000/aa:1"])?;
    assert_eq!(
        (id(&host, "localhost:5000/aa:1")?, host.sh(digests)?),
        (app.clone(), format!("[localhost:5000/aa@{digest}]"))
    );
    assert_eq!(host.sh("docker image inspect -f '{{.Size}}' localhost:5000/aa:1")?, host.sh("wc -c < big")?);
    prints(&host, "docker tag localhost:5000/aa:1 localhost:5000/cc; docker push localhost:5000/cc", &[&digest])?;
    host.sh("docker pull -a localhost:5000/bb")?;
    assert_eq!(
        host.sh(&format!("{LIST} localhost:5000/bb | sort | xargs"))?,
        "localhost:5000/bb:1 localhost:5000/bb:2"
    );
    fails(&host, "docker pull localhost:5000/aa:2", "manifest for localhost:5000/aa:2 not found")?;
    let untagged = format!("Untagged: localhost:5000/aa:1\nUntagged: localhost:5000/aa@{digest}");
    assert_eq!(host.sh("docker rmi localhost:5000/aa:1")?, untagged);

    let foreign = host.sh("tar -c big | docker import --platform linux/s390x - localhost:5000/aa:s390x")?;
    host.sh("docker push localhost:5000/aa:s390x; docker rmi localhost:5000/aa:s390x")?;
    host.sh("crane index append -m localhost:5000/aa:1 -m localhost:5000/aa:s390x -t localhost:5000/aa:both")?;
    let index = host.sh("crane digest localhost:5000/aa:both")?;
    for (option, expected) in [("--platform linux/s390x", &foreign), ("", &app)] {
        prints(&host, &format!("docker pull {option} localhost:5000/aa:both"), &[&index])?;
        assert_eq!(&id(&host, "localhost:5000/aa:both")?, expected);
    }
    let blobs = "http://localhost:5000/v2/aa/blobs";
    let layer = host.sh("crane manifest localhost:5000/aa:1 | grep -o 'sha256:[0-9a-f]*' | tail -1")?;
    let imported = format!("docker history --no-trunc $(docker import '{blobs}/{layer}?secret=1')");
    prints(&host, &imported, &["6.89MB", &format!("Imported from {blobs}/{layer}")])?;
    assert!(!host.sh(&imported)?.contains("secret"));
    fails(&host, &format!("docker import {blobs}/{index}0"), "cannot download from localhost")?;
    fails(&host, "docker pull --platform linux/riscv64 localhost:5000/aa:both", "no matching manifest")?;
    let socket = host.socket();
    let inspect =
        format!("curl -sf --unix-socket '{}' http://docker/distribution/localhost:5000/aa:both/json", socket.display());
    prints(&host, &inspect, &[&index, "s390x"])
}

#[test]
fn a_private_registry_needs_a_login() -> Result<()> {
    let Some((host, _registry)) = with_registry(true)? else { return Ok(()) };
    let push = format!("{} localhost:5000/app:2", corten_image(&host, "push"));
    host.sh("docker tag busybox localhost:5000/app:1; docker tag localhost/testbox:v1 localhost:5000/app:2")?;
    fails(&host, "docker push localhost:5000/app:1", "no basic auth credentials")?;
    fails(&host, &push, "docker login")?;
    fails(&host, "docker login -u jane -p wrong localhost:5000", "401 Unauthorized")?;
    prints(&host, "docker login -u jane -p secret localhost:5000", &["Login Succeeded"])?;
    host.sh("docker push localhost:5000/app:1; docker pull localhost:5000/app:1")?;
    let pushed = host.sh(&push)?;
    assert_eq!(pushed, format!("localhost:5000/app:2 {}", host.sh("crane digest localhost:5000/app:2")?));
    host.sh("docker logout localhost:5000")?;
    fails(&host, "docker pull localhost:5000/app:1", "pull access denied for localhost:5000/app")?;
    host.write("registries.yaml", "configs: {'localhost:5000': {auth: {username: jane, password: secret}}}")?;
    assert_eq!(host.sh(&format!("{push} --private-registry registries.yaml"))?, pushed);
    Ok(())
}

#[test]
fn images_in_use_survive_rmi_and_prune() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let (busybox, testbox) = (id(&host, "busybox")?, id(&host, "localhost/testbox:v1")?);
    eventually("the pod is created", Duration::from_secs(120), || {
        host.sandbox.kubectl(["run", "web", "--image=localhost/testbox:v1", "--image-pull-policy=Never"]).run()
    })?;
    host.sandbox.kubectl(["wait", "--for=condition=Ready", "pod/web", "--timeout=120s"]).run()?;
    fails(&host, "docker rmi localhost/testbox:v1", "default/web is using its referenced image")?;
    fails(&host, &format!("docker rmi -f {testbox}"), "(cannot be forced)")?;

    host.sh("docker run -d --pull never --network none --name first busybox sh -c 'test -e /ran && exec echo again; touch /ran; sleep 600'")?;
    fails(&host, "docker rmi busybox", "(must force) - container")?;
    assert_eq!(host.sh("docker rmi -f busybox")?, "Untagged: busybox:latest");
    fails(&host, &format!("docker rmi -f {busybox}"), "image is being used by running container")?;
    host.sh("until docker exec first test -e /ran; do sleep 0.1; done; docker kill first; docker wait first")?;
    assert_eq!(host.sh("docker image prune -af")?, "Total reclaimed space: 0B");
    fails(&host, &format!("docker rmi {busybox}"), "image is being used by stopped container")?;
    assert_eq!(host.sh(&format!("docker rmi -f {busybox}"))?, format!("Deleted: {busybox}"));
    assert_eq!(host.sh("docker start -a first")?, "again");

    // Only an old ReplicaSet names the first version, by digest as compose does.
    let old = host.sh("echo 1 > file; tar c file | docker import - localhost/app:1")?;
    let corten = |args: &[&str]| host.sandbox.corten_image(args).args(["--data-dir"]).args([host.sandbox.data_dir()]);
    let listed = corten(&["ls", "-o", "json"]).run()?;
    let pinned = listed.split('"').find(|name| name.starts_with("localhost/app@")).context("no digest")?;
    host.sh(&format!(
        "kubectl create deployment app --replicas=0 --image={pinned}
        kubectl wait --for=jsonpath={{.status.observedGeneration}}=1 deployment/app
        echo 2 > file; tar c file | docker import - localhost/app:1
        kubectl set image deployment/app '*=localhost/app:1'
        docker tag localhost/app:1 spare; docker system prune -af"
    ))?;
    fails(&host, &format!("docker rmi {old}"), "(must be forced) - replicasets/default/app-")?;
    fails(&host, "docker rmi localhost/app:1", "deployments/default/app names the image")?;
    host.sh("docker rmi spare; docker rmi -f localhost/app:1")?;
    assert!(corten(&["rm", &old]).fail()?.contains("use --force"));
    assert_eq!(corten(&["rm", "--force", &old]).run()?, format!("Removed {old}\n"));
    Ok(())
}

#[test]
fn a_commit_has_the_containers_files_and_settings() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let run = "docker run --pull never --network none";
    host.sh(&format!("{run} --name first -e A=1 -v $PWD:/work busybox sh -c 'echo new > /new; rm /bin/vi'"))?;
    let committed = host
        .sh("docker commit -a me -m note -c 'ENV B=2' -c 'CMD cat /new; echo $A$B; ls /bin/vi || true' first app:1")?;
    assert_eq!(id(&host, "app:1")?, committed);
    assert_eq!(host.sh(&format!("{run} --rm app:1"))?, "new\n12");
    let described = host.sh("docker image inspect -f '{{.Author}} {{.Comment}} {{.Parent}}' app:1")?;
    assert_eq!(described, format!("me note {}", id(&host, "busybox")?));
    let layer = host.sh("docker image inspect -f '{{index .RootFS.Layers 1}}' app:1")?;
    let hex = layer.strip_prefix("sha256:").context("no layer")?;
    let files = host.sh(&format!("docker save app:1 | tar -xO blobs/sha256/{hex} | tar -t | grep -v '/$' | xargs"))?;
    assert_eq!(files, "bin/.wh.vi new");
    fails(&host, "docker commit absent", "No such container: absent")
}
