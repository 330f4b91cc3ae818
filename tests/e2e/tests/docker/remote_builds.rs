//! `corten build` by a user who has only a kubeconfig for one namespace.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Background, Program, Sandbox, eventually};

use crate::build::assert_contains;
use crate::common::Host;
use crate::images::with_registry;

const TIMEOUT: Duration = Duration::from_secs(90);

/// An unprivileged user with `~/.kube/config`, and a context in `~/app`.
struct User<'a> {
    machine: &'a Sandbox,
    home: PathBuf,
}

impl<'a> User<'a> {
    fn new(host: &Host, machine: &'a Sandbox, namespace: &str, role: &str) -> Result<Self> {
        let home = machine.dir().join(format!("{namespace}-{role}"));
        host.sh(&format!(
            "mkdir -p {home}/{{.kube,app,bin}}; cd {home}
             {corten} user add {namespace}-{role} --role {role} -n {namespace} --kubeconfig $KUBECONFIG > .kube/config
             chown -R 4242 .; chmod o+x ..
             for program in {corten} $(which kubectl crane); do ln -L $program bin || cp $program bin; done",
            home = home.display(),
            corten = machine.program().display(),
        ))?;
        Ok(Self { machine, home })
    }

    fn program(&self, script: &str) -> Program {
        let home = self.home.display();
        self.machine
            .inside(["setpriv", "--reuid=4242", "--regid=4242", "--clear-groups", "env", "-i"])
            .args([format!("HOME={home}"), format!("PATH={home}/bin:/usr/bin")])
            .args(["bash", "-euo", "pipefail", "-c", &format!("exec 2>&1; cd ~/app\n{script}")])
            .timeout(TIMEOUT)
    }

    fn sh(&self, script: &str) -> Result<String> {
        self.program(script).run()
    }

    fn build(&self, dockerfile: &str, options: &str) -> Program {
        self.program(&format!("cat > Dockerfile <<'END'\n{dockerfile}\nEND\nexec corten build {options} ."))
    }

    fn fails(&self, dockerfile: &str, options: &str, phrase: &str) -> Result<()> {
        let output = self.build(dockerfile, options).fail()?;
        ensure!(output.contains(phrase), "{phrase:?} is missing in:\n{output}");
        Ok(())
    }

    /// Starts a build, and waits until its endless step runs.
    fn start_endless(&self) -> Result<Background> {
        let build = self.build("FROM busybox\nRUN echo $((6 * 7))-started; exec sleep 1000", "");
        let build = self.machine.in_background(&build, &self.home.join("log"))?;
        eventually("the step runs", TIMEOUT, || self.sh("cat ../log; grep -q 42-started ../log"))?;
        Ok(build)
    }

    fn expect_failure(&self, build: Background, phrase: &str) -> Result<()> {
        assert_ne!(build.wait(TIMEOUT)?, 0);
        assert_contains(&fs::read_to_string(self.home.join("log"))?, &[phrase]);
        Ok(())
    }
}

/// Waits until no build has a pod, or a process on the host's node.
fn expect_no_builds(host: &Host) -> Result<()> {
    let sandboxes = host.sandbox.run_dir().join("pods");
    let list = format!(
        "kubectl get pods -A -l corten.dev/build -o name; grep -ls corten-build {}/*/pod.json || :",
        sandboxes.display()
    );
    eventually("the builds are gone", TIMEOUT, || {
        let left = host.sh(&list)?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

#[test]
fn a_kubeconfig_is_enough_and_only_changes_are_uploaded() -> Result<()> {
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(()) };
    host.sh("kubectl label node node-2 corten.dev/build=true")?;
    let user = User::new(&host, &lan.outside, "shop", "edit")?;
    user.sh(
        "mkdir src; echo one > src/a; echo gone > src/b; ln -s a src/link; head -c 700000 /dev/urandom > src/large
             echo secret > src/.env; echo '**/.env' > .dockerignore; touch unused; touch -d @1 src/a",
    )?;
    let dockerfile = "FROM busybox\nCOPY src /src\nRUN cd /src; echo $(ls -A) $(cat link) $(md5sum large) | tee /seen";
    let name = format!("{}:6443/shop/app:1", host.sandbox.address());
    let sum = user.sh("md5sum < src/large | head -c 32")?;
    let first = user.build(dockerfile, "-t app:1").run()?;
    assert_contains(
        &first,
        &["uploaded 4 of 4 files", &format!(" a b large link one {sum}"), &format!("Pushed {name}")],
    );

    user.sh("touch src/large")?;
    assert_contains(&user.build(dockerfile, "-t app:1").run()?, &["uploaded 0 of 4 files", "CACHED"]);
    user.sh("echo two > src/a; touch -d @1 src/a; rm src/b")?;
    assert_contains(&user.build(dockerfile, "-t app:1").run()?, &["uploaded 1 of 3 files"]);
    let run = format!(
        r#"kubectl run app --image {name} --restart Never --overrides '{{"spec": {{"nodeName": "node-1"}}}}' -- cat /seen
           kubectl wait pod/app --for jsonpath={{.status.phase}}=Succeeded; kubectl logs app"#
    );
    assert_contains(&user.sh(&run)?, &[&format!("a large link two {sum}")]);

    let derived =
        "FROM app:1\nRUN --mount=type=secret,id=key --mount=from=extra,dst=/e echo $(cat /src/a /run/secrets/key /e/a)";
    let output = user.build(derived, "--secret id=key,src=src/.env --build-context extra=src").run()?;
    assert_contains(&output, &["two secret two", "/shop/untagged:latest"]);
    user.fails("FROM busybox\nRUN false", "-t app:1", "Dockerfile:2: process")?;
    user.sh("truncate -s 3G src/large")?;
    user.fails(dockerfile, "", "in src; the limit is 2 GiB")?;

    let build = user.start_endless()?;
    host.sh(&format!("{} user revoke shop-edit --kubeconfig $KUBECONFIG", host.sandbox.program().display()))?;
    user.expect_failure(build, "lost the connection")?;
    user.fails("FROM busybox", "", "revoked")?;
    expect_no_builds(&host)
}

#[test]
fn a_build_has_the_limits_of_a_pod() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let user = User::new(&host, &host.sandbox, "shop", "edit")?;
    let other = User::new(&host, &host.sandbox, "other", "edit")?;
    User::new(&host, &host.sandbox, "shop", "view")?.fails("FROM busybox", "", "needs the role edit")?;
    user.fails("FROM busybox", "-n other", "cannot push")?;
    user.fails("FROM busybox", "-t localhost:6443/other/app", "cannot push")?;
    user.fails("FROM busybox\nRUN --network=host true", "", "cannot use the host's network")?;
    user.fails("FROM busybox\nRUN true", "--network host", "cannot use the host's network")?;
    user.fails("FROM busybox\nADD http://localhost/a.git /", "", "clone it in a RUN step")?;

    let cached = "FROM busybox\nRUN --mount=type=cache,dst=/c echo found-$(ls /c | wc -l); touch /c/file";
    assert_contains(&user.build(cached, "").run()?, &["found-0"]);
    assert_contains(&user.build(&format!("{cached} /again"), "").run()?, &["found-1"]);
    assert_contains(&other.build(cached, "").run()?, &["found-0"]);

    let foreign = "FROM localhost:6443/other/untagged";
    user.build(foreign, "").run()?;
    host.sh(&format!("{} config set image-isolation true --kubeconfig $KUBECONFIG", host.sandbox.program().display()))?;
    user.fails(foreign, "", "image-isolation keeps")?;
    host.sh("kubectl delete namespace other")?;
    let other = User::new(&host, &host.sandbox, "other", "admin")?;
    other.fails(foreign, "", "image-isolation keeps")?;
    assert_contains(&other.build(cached, "").run()?, &["found-0"]);
    other.build(foreign, "").run()?;

    let address = host.sh("kubectl run web --image localhost/testbox:v1 --port 8080 --expose > /dev/null
        kubectl wait pod/web --for condition=Ready > /dev/null; kubectl get pod web -o jsonpath={.status.podIP}")?;
    let add = format!("FROM scratch\nADD http://{address}:8080/healthz /");
    let fetch = format!("FROM busybox\nRUN timeout 2 wget -O- http://{address}:8080/healthz");
    user.build(&format!("{fetch} http://web.default:8080/"), "").run()?;
    user.build(&add, "").run()?;
    user.fails(&fetch, "--network none", "unreachable")?;
    // The node's health port is not on the pod's loopback interface.
    user.fails("FROM scratch\nADD http://127.0.0.1:10256/healthz /", "", "refused")?;
    let apply = |version: &str, kind: &str, spec: &str| {
        host.sh(&format!(
            "kubectl apply -n shop -f - <<< 'apiVersion: {version}\nkind: {kind}\nmetadata: {{name: a}}\nspec: {spec}'"
        ))
    };
    apply("networking.k8s.io/v1", "NetworkPolicy", "{podSelector: {}, policyTypes: [Egress]}")?;
    user.fails(&format!("{fetch} || exit 7"), "", "exit code: 7")?;

    apply("v1", "ResourceQuota", "{hard: {limits.memory: 100Mi}}")?;
    user.fails("FROM busybox", "", "CORTEN_BUILD_MEMORY")?;
    user.sh("export CORTEN_BUILD_MEMORY=100Mi; corten build .; corten build .")?;
    apply("v1", "LimitRange", "{limits: [{type: Container, default: {memory: 64Mi, ephemeral-storage: 8Mi}}]}")?;
    for network in ["default", "none"] {
        let allocate = "FROM busybox\nRUN dd if=/dev/zero of=/dev/null bs=200M count=1";
        user.fails(allocate, &format!("--network {network}"), "memory limit of 64 MiB")?;
    }
    for rest in ["", "; sleep 1000"] {
        user.fails(&format!("FROM busybox\nRUN head -c 9000000 /dev/zero > /a{rest}"), "", "limit of 8 MiB")?;
    }
    user.fails("FROM busybox\nRUN truncate -s 1G /sparse", "", "limit of 8 MiB")?;
    host.sh("kubectl label namespace other pod-security.kubernetes.io/enforce=restricted --overwrite")?;
    other.fails("FROM busybox", "", "violates PodSecurity")?;
    expect_no_builds(&host)
}

#[test]
fn compose_does_not_return_to_an_earlier_remote_build() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let user = User::new(&host, &host.sandbox, "shop", "edit")?;
    let up = |options: &str| {
        user.sh(&format!("corten compose up --wait {options}; corten compose exec -T web cat /version"))
    };
    user.sh(r"printf 'FROM busybox\nCOPY version /\nCMD httpd -f' > Dockerfile; echo first-build > version
              echo '{name: shop, services: {web: {build: ., expose: [80], stop_grace_period: 1s}}}' > compose.yaml")?;
    assert_contains(&up("")?, &["first-build"]);
    user.sh("echo second-build > version; corten compose build; echo third-build > version")?;
    assert_contains(&up("")?, &["second-build"]);
    let on_node =
        host.program([host.sandbox.program()]).args(["compose", "--data-dir"]).args([host.sandbox.data_dir()]);
    on_node
        .args(["-f"])
        .args([user.home.join("app/compose.yaml")])
        .args(["up", "--wait", "--build"])
        .timeout(TIMEOUT)
        .run()?;
    assert_contains(&up("")?, &["--build replaces it", "third-build"]);
    user.sh("echo fourth-build > version")?;
    assert_contains(&up("--build")?, &["fourth-build"]);
    Ok(())
}

#[test]
fn excessive_builds_and_pods_do_not_harm_the_node() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let user = User::new(&host, &host.sandbox, "shop", "edit")?;
    let pid = host.sandbox.pid()?;
    // Each round makes the tree 1,000 directories deeper.
    let nest =
        "p=$(yes d/ | head -1000 | tr -cd d/); mkdir t; for i in $(seq 25); do mkdir -p n/$p; mv t n/$p; mv n t; done";
    user.fails(&format!("FROM busybox\nRUN {nest}"), "", "directories deep")?;
    user.sh(&format!(
        "kubectl run deep --image busybox --restart Never -- sh -ec '{nest}'
         kubectl wait pod/deep --for jsonpath={{.status.phase}}=Succeeded --timeout 60s; kubectl delete pod deep"
    ))?;
    user.sh("for i in $(seq 100); do ln -s . $(printf %0200d $i); done")?;
    user.fails("FROM scratch\nCOPY */*/*/*/*/* /x/", "", "the lists of files exceed")?;
    user.sh("head -c 2000000 /dev/zero > key")?;
    let mounts = String::from_iter((0..9).map(|index| format!("--mount=type=secret,id=key,dst=/{index} ")));
    user.fails(&format!("FROM busybox\nRUN {mounts} true"), "--secret id=key,src=key", "8 MiB of secrets")?;
    // A socket is not part of a layer, so it must not be in the directory that other images may share.
    let socket = "FROM busybox\nRUN ln -s /socket /dev/log; syslogd -O /dev/null; until [ -S /socket ]; do :; done";
    user.build(&format!("{socket}\nRUN test ! -e /socket"), "").run()?;
    assert_eq!(host.sandbox.pid()?, pid);
    expect_no_builds(&host)
}

#[test]
fn a_build_stops_before_it_fills_the_disk() -> Result<()> {
    let Some(host) = Host::create()? else { return Ok(()) };
    host.sandbox.limit_disk(800)?;
    host.import_images()?;
    host.sandbox.start()?;
    let user = User::new(&host, &host.sandbox, "shop", "edit")?;
    let fill = "FROM busybox\nRUN --mount=type=cache,dst=/c fallocate -l 400M /c/a; sleep 1000";
    user.fails(fill, "", "not enough disk space")?;
    user.build("FROM busybox\nRUN --mount=type=cache,dst=/c test ! -e /c/a", "").run().map(drop)
}

#[test]
fn a_nearly_full_builder_evicts_its_oldest_cache() -> Result<()> {
    let Some(host) = Host::create()? else { return Ok(()) };
    host.sandbox.limit_disk(1200)?;
    host.import_images()?;
    host.sandbox.up().args(["--detach", "--build-cache-size=1Gi"]).timeout(TIMEOUT).run()?;
    let user = User::new(&host, &host.sandbox, "shop", "edit")?;
    // Only the cache has the first stage.
    let build = |name: &str, mebibytes: u32| {
        let stage =
            format!("FROM busybox\nRUN yes | head -c $(({mebibytes} << 20)) > /{name}; echo ran-$((6 * 7)) | tee /out");
        anyhow::Ok(user.build(&format!("{stage}\nFROM scratch\nCOPY --from=0 /out /"), "").run()?.contains("ran-42"))
    };
    ensure!(build("oldest", 70)? && build("older", 120)? && build("recent", 1)?);
    // The reserve is 512 MiB.
    let data = host.sandbox.data_dir();
    let leave_free = |mebibytes: u32| {
        let size = format!("$(($(df --output=avail -m . | tail -1) - {mebibytes}))M");
        host.sh(&format!("cd {}; rm -f filler; fallocate -l {size} filler", data.display()))
    };
    leave_free(500)?;
    ensure!(!build("recent", 1)?, "the most recent entry was evicted");

    // This context fits only after another eviction.
    leave_free(585)?;
    user.sh("truncate -s 80M large")?;
    user.build("FROM busybox\nRUN --mount=src=large,dst=/large test -s /large", "").run()?;
    fs::remove_file(data.join("filler"))?;
    ensure!(build("oldest", 70)?, "the oldest entry is still cached");
    Ok(())
}

#[test]
fn private_base_images_need_the_credentials_of_the_namespace_or_the_user() -> Result<()> {
    let Some((host, _registry)) = with_registry(true)? else { return Ok(()) };
    let image = "127.0.0.1:5000/private";
    let login = "crane auth login 127.0.0.1:5000 -u jane -p secret";
    host.sh(&format!(
        "{login}; touch private; tar cf layer.tar private; crane append -f layer.tar -t {image}
                      crane mutate --set-platform linux/$(dpkg --print-architecture) {image}"
    ))?;
    let user = User::new(&host, &host.sandbox, "shop", "edit")?;
    let other = User::new(&host, &host.sandbox, "other", "edit")?;
    let dockerfile = format!("FROM {image}");
    user.fails(&dockerfile, "", "401")?;
    user.sh(r#"kubectl create secret docker-registry pull --docker-server 127.0.0.1:5000 --docker-username jane --docker-password secret
               kubectl patch serviceaccount default -p '{"imagePullSecrets": [{"name": "pull"}]}'"#)?;
    user.build(&dockerfile, "").run()?;

    other.fails(&dockerfile, "", "401")?;
    let id = host.sh(&format!("docker image inspect -f '{{{{.Id}}}}' {image}"))?;
    other.fails(&format!("FROM {id}"), "", "not found")?;
    other.sh(login)?;
    other.build(&dockerfile, "").run().map(drop)
}

#[test]
fn interrupted_builds_leave_nothing_behind() -> Result<()> {
    let Some((host, lan)) = Host::start_with_servers()? else { return Ok(()) };
    host.sh("kubectl label node node-3 corten.dev/build=true")?;
    let user = User::new(&host, &lan.outside, "shop", "edit")?;
    let build = user.start_endless()?;
    assert_contains(&user.sh("kubectl get pods -o wide; corten why -n shop")?, &["Running", "node-3"]);
    user.sh(&format!("kill -INT {}", build.pid()))?;
    user.expect_failure(build, "the build was cancelled")?;
    expect_no_builds(&host)?;

    let build = user.start_endless()?;
    user.sh("kubectl delete pods --all")?;
    user.expect_failure(build, "the build's pod was stopped")?;
    expect_no_builds(&host)?;

    let build = user.start_endless()?;
    host.sandbox.kill()?;
    user.expect_failure(build, "lost the connection")?;
    host.sandbox.resume()?;
    expect_no_builds(&host)?;

    host.sh("kubectl label node node-3 corten.dev/build-; kubectl label node node-2 corten.dev/build=true")?;
    let build = user.start_endless()?;
    lan.hosts[1].power_off()?;
    user.expect_failure(build, "its node node-2 restarted or failed")?;
    user.build("FROM busybox\nRUN touch /a", "").run()?;
    expect_no_builds(&host)
}
