//! The cluster's registry, with crane, oras and curl as clients.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::memory_limit::MemoryLimit;
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::json;

use crate::common::Host;

const TIMEOUT: Duration = Duration::from_secs(90);
/// Shell functions. `login ACCOUNT ROLE` binds a role in the namespace `team`; `fails PHRASE COMMAND…` expects an error.
const PRELUDE: &str = r#"
    login() {
        kubectl -n team create serviceaccount $1
        kubectl -n team create rolebinding $1 --clusterrole=$2 --serviceaccount=team:$1
        kubectl -n team create token $1 > $1.token
        crane auth login $R -u any --password-stdin < $1.token
    } >&2
    fails() { if "${@:2}" > error 2>&1; then echo "succeeded: ${*:2}" >&2; exit 1; fi; grep -qF "$1" error || { cat error >&2; exit 1; }; }
    same() { [ "$1" = "$2" ] || { echo "expected $2, got $1" >&2; exit 1; }; }
    as() { curl -sS -H "Authorization: Bearer $(cat $1.token)" "${@:2}"; }
"#;

/// A machine with registry clients that trust the cluster's CA. `$R` is the registry.
struct Client<'a> {
    machine: &'a Sandbox,
    server: &'a Sandbox,
    tools: &'a Path,
}

impl Client<'_> {
    fn registry(&self) -> String {
        self.server.url().replace("https://", "")
    }

    fn sh(&self, script: &str) -> Result<String> {
        let (home, ca) = (self.machine.dir().join("client"), self.server.data_dir().join("pki/ca.crt"));
        fs::create_dir_all(&home)?;
        let script = format!("cd; {PRELUDE}{script}");
        let shell = (self.machine.inside(["bash", "-euo", "pipefail", "-c", &script]))
            .env("PATH", format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.tools.display()))
            .env("HOME", &home)
            .env("DOCKER_CONFIG", &home)
            .env("KUBECONFIG", self.server.kubeconfig())
            .env("SSL_CERT_FILE", &ca)
            .env("CURL_CA_BUNDLE", &ca)
            .env("NO_PROXY", "*")
            .env("no_proxy", "*")
            .env("CORTEN", self.server.program())
            .env("RUN", self.server.run_dir())
            .env("DATA", self.server.data_dir())
            .env("R", self.registry())
            .env("BUSYBOX", self.tools.join("busybox.tar"))
            .env("IMAGES", self.server.data_dir().join("images"));
        Ok(shell.timeout(TIMEOUT * 3).run()?.trim_end().to_owned())
    }
}

/// Creates a pod on `node` that prints `$VERSION`.
fn create(server: &Sandbox, name: &str, node: &Sandbox, image: &str, policy: Option<&str>) -> Result<()> {
    let command = ["sh", "-c", "echo version=${VERSION:-none}"];
    let container = json!({"name": "main", "image": image, "imagePullPolicy": policy, "command": command});
    let spec = json!({"nodeName": node.node_name(), "restartPolicy": "Never", "containers": [container]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    eventually("the default service account", TIMEOUT, || server.kubectl(["get", "serviceaccount", "default"]).run())?;
    server.kubectl(["create", "-f", "-"]).input(pod.to_string()).run().map(drop)
}

/// Waits until a pod's status contains `phrase`.
fn expect_status(server: &Sandbox, pod: &str, phrase: &str) -> Result<()> {
    eventually(pod, TIMEOUT, || {
        let status = server.kubectl(["get", "pod", pod, "-o", "jsonpath={.status}"]).run()?;
        ensure!(status.contains(phrase), "no {phrase:?} in {status}");
        Ok(())
    })
}

/// Runs a pod, and checks the version of its image.
fn run(server: &Sandbox, name: &str, node: &Sandbox, image: &str, policy: Option<&str>, version: &str) -> Result<()> {
    create(server, name, node, image, policy)?;
    expect_status(server, name, "Succeeded")?;
    let output = server.kubectl(["logs", name]).run()?;
    ensure!(output.trim() == format!("version={version}"), "{name}: {output}");
    Ok(())
}

fn import_busybox(node: &Sandbox, tools: &Path, name: &str) -> Result<()> {
    let paths = [tools.join("busybox.tar"), "--data-dir".into(), node.data_dir()];
    node.corten_image(["import", "--name", name]).args(paths).run().map(drop)
}

#[test]
fn a_pushed_image_runs_on_every_node() -> Result<()> {
    let Some((tools, lan)) = Sandbox::tool("CORTEN_DOCKER").zip(Lan::new(2)) else { return Ok(()) };
    lan.start(&["--tls-san", "k8s.test"])?;
    let (server, worker) = (lan.server(), &lan.hosts[1]);
    let laptop = Client { machine: &lan.outside, server, tools: &tools };
    let app = format!("{}/team/app", laptop.registry());

    import_busybox(worker, &tools, &format!("{app}:1"))?;
    run(server, "imported", worker, &format!("{app}:1"), Some("Always"), "none")?;
    worker
        .corten_image(["tag", &format!("{app}:1"), "localhost/spare", "--data-dir"])
        .args([worker.data_dir()])
        .run()?;
    let error = worker.corten_image(["rm", &format!("{app}:1"), "--data-dir"]).args([worker.data_dir()]).fail()?;
    ensure!(error.contains("pods/default/imported names it"), "{error}");
    let push = |version: u8| {
        laptop.sh(&format!("crane mutate $R/team/base --env VERSION={version} -t {app}:1 >&2; crane digest {app}:1"))
    };
    laptop.sh("kubectl create namespace team; login ci edit; crane push $BUSYBOX $R/team/base")?;
    let first = push(1)?;
    run(server, "first-on-server", server, &format!("{app}:1"), None, "1")?;
    run(server, "first-on-worker", worker, &format!("{app}:1"), None, "1")?;
    push(2)?;
    run(server, "present", worker, &format!("{app}:1"), None, "1")?;
    run(server, "second-on-server", server, &format!("{app}:1"), Some("Always"), "2")?;
    run(server, "second-on-worker", worker, &format!("{app}:1"), Some("Always"), "2")?;
    run(server, "by-digest", worker, &format!("{app}@{first}"), Some("Always"), "1")?;
    // No machine can resolve this name.
    run(server, "by-another-name", worker, "k8s.test:6443/team/app:1", None, "2")?;

    // An index whose new layer the worker must download.
    laptop.sh(r#"echo new > file; tar cf layer.tar file
        crane mutate $R/team/base --append layer.tar --env VERSION=native -t $R/team/app:native
        crane mutate $R/team/base --env VERSION=other --set-platform linux/s390x -t $R/team/app:other
        crane index append -m $R/team/app:other -m $R/team/app:native -t $R/team/app:latest"#)?;
    run(server, "index", worker, &app, None, "native")?;
    create(server, "missing", worker, &format!("{app}:missing"), None)?;
    expect_status(server, "missing", &format!("{}/v2/team/app: 404 not found", server.url()))
}

#[test]
fn clients_push_discover_and_delete_within_their_permissions() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let (server, tools) = (&host.sandbox, host.tools.as_path());
    let client = Client { machine: server, server, tools };
    client.sh(
        r#"kubectl create namespace team
        fails UNAUTHORIZED crane catalog $R
        same "$(curl -sS -o /dev/null -w '%{http_code} %header{www-authenticate}' -u a:wrong https://$R/v2/)" '401 Basic realm="corten"'
        login ci corten:registry-editor
        same "$(curl -sS -o /dev/null -w '%{http_code}' -u ci:$(cat ci.token) https://$R/api)" 403
        crane push $BUSYBOX $R/team/app:1
        crane validate --remote $R/team/app:1
        fails '403 Forbidden' crane push $BUSYBOX $R/other/app
        fails 'get resource "repositories" in API group "registry.corten.dev" in the namespace "other"' \
            crane ls $R/other/app
        crane copy $R/team/app:1 $R/team/copy:1 2> copy.log
        grep -q 'mounted blob' copy.log
        same "$(crane digest $R/team/copy:1)" "$(crane digest $R/team/app:1)"

        # Larger than the API's body limit, and compressible: the response must not be.
        seq 1000000 > sbom.txt
        oras attach --artifact-type application/spdx+json $R/team/app:1 sbom.txt
        oras attach --artifact-type application/x.signature --annotation a=b $R/team/app:1
        oras discover --artifact-type application/spdx+json --format json $R/team/app:1 > found
        sbom=$(grep -o "$R/team/app@sha256:[0-9a-f]*" found | tail -n +2)
        oras pull -o pulled $sbom
        cmp sbom.txt pulled/sbom.txt
        blob=sha256:$(sha256sum < sbom.txt | cut -c-64)
        as ci -H 'Accept-Encoding: gzip' https://$R/v2/team/app/blobs/$blob | cmp sbom.txt
        same "$(crane ls $R/team/app)" 1

        same "$(kubectl get --raw /v2/_catalog)" '{"repositories":["team/app","team/copy"]}'
        same "$(kubectl get --raw /v2/_catalog --as nobody)" '{"repositories":[]}'
        echo $sbom > sbom.name; echo $IMAGES/blobs/${blob/://} > sbom.path
        login reader view
        crane validate --remote $R/team/copy:1
        fails DENIED crane tag $R/team/app:1 2
        fails DENIED crane delete $sbom
        crane auth login $R -u any --password-stdin < ci.token

        # The Host header names no image.
        crane mutate $R/team/app:1 --env VERSION=pushed -t $R/team/app:2
        crane manifest $R/team/app:2 | as ci -f -X PUT -H 'Host: docker.io' --data-binary @- https://$R/v2/team/app/manifests/latest"#,
    )?;
    import_busybox(server, tools, "team/app")?;
    run(server, "imported-latest", server, "team/app", None, "none")?;
    run(server, "pushed-latest", server, &format!("{}/team/app", client.registry()), None, "pushed")?;

    let upload =
        client.sh(r#"upload=$(as ci -f -X POST -w '%header{location}' https://$R/v2/team/app/blobs/uploads/)
        as ci -f -X PATCH -T - https://$R$upload < sbom.txt
        same "$(find $IMAGES/tmp -type f | wc -l)" 1
        echo $upload"#)?;
    server.kill()?;
    server.start()?;
    client.sh(&format!(
        r#"as ci https://$R{upload} | grep -q BLOB_UPLOAD_UNKNOWN
        same "$(find $IMAGES/tmp -type f)" ''
        crane validate --remote $R/team/app:1
        test -e $(cat sbom.path)
        crane delete $R/team/app@$(crane digest $R/team/app:1)
        fails MANIFEST_UNKNOWN crane manifest $R/team/app:1"#
    ))?;
    eventually("the referrer's blob is deleted", TIMEOUT, || client.sh("test ! -e $(cat sbom.path)"))?;
    client
        .sh("fails MANIFEST_UNKNOWN crane manifest $(cat sbom.name); crane validate --remote $R/team/app:2")
        .context("after the collection")
        .map(drop)
}

#[test]
fn the_docker_api_pulls_as_the_node_and_pushes_as_the_user() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let client = Client { machine: &host.sandbox, server: &host.sandbox, tools: &host.tools };
    let script = r#"kubectl create namespace team
        echo FROM busybox | DOCKER_BUILDKIT=0 docker build -t $R/team/app:1 -t other.test/app -t app - > built
        grep -q "registry has $R/team/app:1, pods run that" built
        same "$(grep -o "instead of the registry's [^,]*" built)" "instead of the registry's other.test/app:latest"
        docker tag busybox $R/team/app:1
        fails 'no basic auth credentials' docker push $R/team/app:1
        login ci corten:registry-editor
        docker login $R -u any --password-stdin < ci.token
        docker push $R/team/app:1
        crane mutate $R/team/app:1 --env VERSION=2 -t $R/team/app:2

        # The node has this layer, but the repository does not.
        crane config $R/team/app:2 > config
        config=sha256:$(sha256sum < config | cut -c-64)
        as ci -f --data-binary @config "https://$R/v2/team/external/blobs/uploads/?digest=$config"
        crane manifest $R/team/app:2 | sed 's|layer.v1.tar+gzip"|layer.nondistributable.v1.tar+gzip","urls":["http://127.0.0.1:1/"]|' |
            as ci -f -X PUT --data-binary @- https://$R/v2/team/external/manifests/latest

        docker logout $R
        same "$(docker run --rm --network none localhost:6443/team/app:2 sh -c 'echo $VERSION')" 2
        docker pull -a $R/team/app
        fails "$R/v2/team/external: 404 not found" docker pull $R/team/external
        same "$(grep -c 127.0.0.1:1/ error)" 0"#;
    client.sh(&format!("export DOCKER_HOST='unix://{}'; {script}", host.socket().display())).map(drop)
}

#[test]
fn a_full_registry_evicts_nothing_and_prunes_only_what_no_workload_names() -> Result<()> {
    let Some((tools, server)) = Sandbox::tool("CORTEN_DOCKER").zip(Sandbox::new()) else { return Ok(()) };
    // Pushes stop at 550 MiB. The disk is mostly empty, so it takes little memory.
    server.limit_disk(640)?;
    server.up().args(["--detach", "--eviction-hard=nodefs.available<440Mi"]).run()?;
    let client = Client { machine: &server, server: &server, tools: &tools };
    client.sh(r#"kubectl create namespace team; login ci edit; crane push $BUSYBOX $R/team/base
        truncate -s 300M zeros; tar cf - zeros | gzip -1 > zeros.tgz
        crane mutate $R/team/base --append zeros.tgz -t $R/team/bomb"#)?;
    create(&server, "bomb", &server, &format!("{}/team/bomb", client.registry()), None)?;
    expect_status(&server, "bomb", "453 must stay free")?;
    client.sh(r#"kubectl delete pod bomb
        push() { head -c $1 /dev/urandom > file; tar cf layer.tar file; crane mutate $R/team/base --append layer.tar -t $R/team/app; }
        for version in replicaset revision cronjob unused current; do push 1M; echo $R/team/app@$(crane digest $R/team/app) > $version; done
        kubectl create deployment web --replicas=0 --image=$(cat replicaset)
        kubectl create deployment db --replicas=0 --image=$(cat revision) --dry-run=client -o yaml |
            sed 's/Deployment/StatefulSet/; /strategy/d' | kubectl create -f -
        kubectl wait --for=jsonpath={.status.observedGeneration}=1 deployment/web statefulset/db
        kubectl set image deployment/web statefulset/db "*=$R/team/app"
        kubectl create cronjob report --schedule='0 0 29 2 *' --image=$(cat cronjob)

        # Each fits, but not all together.
        for number in 1 2 3 4 5 6 7 8; do
            upload=$(as ci -X POST -o /dev/null -w '%header{location}' https://$R/v2/team/app/blobs/uploads/)
            echo https://$R$upload >> uploads
        done
        for upload in $(cat uploads); do head -c 14M /dev/zero | as ci -X PATCH -T - -o /dev/null -w '%{http_code}\n' $upload >> codes & done
        wait
        same "$(sort -u codes | xargs)" '202 507'
        test $(df -m --output=avail $DATA | tail -1) -ge 549
        fails 'corten registry prune' push 90M

        $CORTEN registry ls > usage
        grep -Eq '^team/app +1 +5 ' usage; grep -q 'refuses pushes below 550.0 MiB' usage
        $CORTEN image ls --data-dir $DATA 2>&1 | grep 'corten registry ls'
        login reader view
        for account in ci reader; do
            cp $KUBECONFIG $account.yaml
            kubectl --kubeconfig $account.yaml config set-credentials $account --token $(cat $account.token)
            kubectl --kubeconfig $account.yaml config set-context --current --user $account
        done
        fails 'in which you may delete' $CORTEN registry prune team --kubeconfig reader.yaml
        same "$R/$($CORTEN registry prune --dry-run --data-dir $DATA | grep @)" $(cat unused)
        same "$R/$($CORTEN registry prune --kubeconfig ci.yaml | grep @)" $(cat unused)
        fails MANIFEST_UNKNOWN crane manifest $(cat unused)
        same "$(kubectl get nodes -o 'jsonpath={..conditions[?(@.type=="DiskPressure")].status}')" False

        # Another service account has no uploads of its own.
        as ci -X POST "https://$R/v2/team/app/blobs/uploads/?n=[1-256]" > /dev/null
        login second edit
        as second -X POST https://$R/v2/team/app/blobs/uploads/ | grep TOOMANYREQUESTS

        # The node's copy of one image becomes the last.
        for version in replicaset revision; do docker -H unix://$RUN/docker.sock pull $(cat $version); done
        as ci -f -X DELETE https://$R/v2/team/app/manifests/$(cut -d@ -f2 revision)
        kubectl delete cronjob report"#)?;

    server.kill()?;
    let collect = ["--image-gc-high-threshold=1", "--image-gc-low-threshold=0", "--minimum-image-ttl-duration=0"];
    server.up().args(["--detach", "--registry-retention=1s"]).args(collect).run()?;
    eventually("retention and image garbage collection", TIMEOUT, || {
        client.sh(r#"fails MANIFEST_UNKNOWN crane manifest $(cat cronjob)
            same "$($CORTEN image ls -o json --data-dir $DATA | grep -o "$R[^\"]*")" $(cat revision)"#)
    })?;
    client.sh("for version in replicaset current; do crane validate --remote $(cat $version); done").map(drop)
}

#[test]
fn a_pod_that_starts_between_a_build_and_its_push_does_not_change_what_is_pushed() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let server = &host.sandbox;
    let client = Client { machine: server, server, tools: &host.tools };
    let sh = |script: &str| client.sh(&format!("export DOCKER_HOST='unix://{}'; {script}", host.socket().display()));
    let app = format!("{}/team/app:1", client.registry());
    let build = |version: u8| sh(&format!("printf 'FROM busybox\nENV VERSION={version}' | docker build -q -t {app} -"));
    sh("kubectl create namespace team; login ci edit; docker login $R -u any --password-stdin < ci.token")?;
    build(1)?;
    sh(&format!("docker push {app}"))?;
    build(2)?;
    run(server, "pulled", server, &app, None, "1")?;
    run(server, "present", server, &app, Some("Never"), "1")?;
    sh(&format!("docker push {app}; crane config {app} | grep VERSION=2"))?;
    run(server, "pushed", server, &app, None, "2")
}

#[test]
fn an_editor_cannot_exhaust_a_server_with_one_gibibyte() -> Result<()> {
    let Some((tools, mut server)) = Sandbox::tool("CORTEN_DOCKER").zip(Sandbox::new()) else { return Ok(()) };
    let limit = MemoryLimit::new(1 << 30)?;
    server.import("v1")?;
    let program = server.set_program(&limit.wrap(server.program())?);
    let started = server.start();
    server.set_program(&program);
    let client = Client { machine: &server, server: &server, tools: &tools };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/exhaust_memory.py");
    let result = started.and_then(|()| {
        let output = client.sh(&format!(
            r#"kubectl create namespace team >&2; login ci edit
            kubectl -n team run target --image=localhost/testbox:v1 --overrides='{{"spec": {{"serviceAccountName": "ci"}}}}' >&2
            kubectl -n team wait --for=condition=Ready pod/target >&2
            python3 {} {} $CURL_CA_BUNDLE $(cat ci.token)"#,
            script.display(),
            server.address()
        ));
        limit.check(server.pid()?.try_into()?).and(output)
    });
    // The cgroup can be removed only after its processes.
    drop(server);
    assert_eq!(result?, "streams 101\ntoo many values 413\nwithin the limits 201");
    Ok(())
}
