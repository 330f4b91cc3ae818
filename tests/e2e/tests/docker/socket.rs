//! Docker's default socket on the host, and the API's socket in containers. All tests have a private `/run`.

use std::time::Duration;

use anyhow::Result;
use corten_testkit::Sandbox;

use crate::common::Host;

/// Hides this machine's Docker, and defines the functions of the scripts. `$1` is corten, `$2` the sandbox's directory,
/// `$3` its name and `$4` the directory of the docker CLI.
const PRELUDE: &str = r#"exec 2>&1
    mount -t tmpfs none /run
    mkdir scratch; mount -t tmpfs none scratch; mkdir scratch/upper scratch/work
    mount -t overlay -o lowerdir=/usr,upperdir=scratch/upper,workdir=scratch/work overlay /usr
    rm -f /usr/bin/dockerd /usr/sbin/dockerd
    CORTEN=$1 DIR=$2 NAME=$3 RUN=/run/corten
    corten() { "$CORTEN" "$@" --data-dir "$DIR/data" --run-dir "$RUN"; }
    up() {
        corten up --detach --config /dev/null --node-name node --cgroup-root "/$NAME" --kubeconfig "$DIR/admin.conf" \
            --pod-logs-dir "$DIR/log/pods" "$@" > up.log || { cat up.log; return 1; }
    }
    stop() { local pid; pid=$(cat "$RUN/corten.pid"); kill "$1" "$pid"; while grep -qs 'State:.[^Z]' "/proc/$pid/status"; do sleep 0.05; done; }
    keeper() { cat $(find /sys/fs/cgroup/$NAME* /sys/fs/cgroup/*/$NAME -path '*/docker/auxiliary/cgroup.procs' 2>/dev/null | head -1) /dev/null; }
    WITH_CLI="-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro -v $4/docker:/cli/docker:ro busybox"
    trap 'corten reset --yes > /dev/null; find /run -maxdepth 1 -name docker.sock' EXIT
    unset DOCKER_HOST
    "$CORTEN" image import "$4/../busybox.tar" --data-dir "$DIR/data" > /dev/null"#;

/// Runs a script, and returns its output.
fn run(host: &Host, script: &str) -> Result<String> {
    let sandbox = &host.sandbox;
    let script = format!("{PRELUDE}\n{script}");
    let shell = host.program(["unshare", "--mount", "--propagation", "private", "bash", "-euc", &script, "bash"]);
    let shell = shell.args([sandbox.program(), &sandbox.dir(), sandbox.name().as_ref(), &host.tools.join("bin")]);
    let output = shell.timeout(Duration::from_secs(150)).run()?;
    assert_eq!(sandbox.leftovers(), [""; 0]);
    Ok(output)
}

#[test]
fn the_default_socket_works_on_the_host_and_in_containers_across_restarts() -> Result<()> {
    let Some(host) = Host::create()? else { return Ok(()) };
    let script = r#"mkdir /run/docker.sock
        up; readlink /var/run/docker.sock
        echo "keeper: $(keeper)"
        docker run -d --init --name client -v /var/run/docker.sock:/var/run/docker.sock $WITH_CLI sleep 999 > /dev/null
        list() { docker exec client /cli/docker ps --format "$1 {{.Names}}"; }
        list first
        pid=$(docker inspect -f '{{.State.Pid}}' client)
        stop -KILL
        docker ps 2>&1 | grep -o 'Cannot connect'
        nsenter -t $pid -m /cli/docker ps --format 'waited {{.Names}}' &
        up; wait $!
        old=$(keeper); kill $old
        until ss -Hxlp | grep 'docker/api.sock' | grep corten-sockets | grep -qv pid=$old,; do sleep 0.05; done
        stop -TERM
        up --docker-socket /var/run/docker.sock --docker-group 4242
        list 'with the option'
        stat -c %F /var/run/docker.sock; docker exec client stat -c '%a %g' /var/run/docker.sock
        docker rm -f client"#;
    assert_eq!(
        run(&host, script)?,
        "/run/corten/docker.sock\nkeeper: \nfirst client\nCannot connect\nwaited client\nwith the option client\nsocket\n\
         660 4242\nclient\n"
    );
    Ok(())
}

#[test]
fn pods_keep_the_default_socket_and_only_those_of_compose_see_their_project() -> Result<()> {
    let Some(host) = Host::create()? else { return Ok(()) };
    let script = r#"up
        compose() { "$CORTEN" compose -p demo --data-dir "$DIR/data" "$@"; }
        echo "services: {a: {image: busybox, command: sleep 900, init: true, volumes: [
            '/usr:/usr:ro', '/lib:/lib:ro', '/lib64:/lib64:ro', '$4/docker:/cli/docker:ro', '\$SOCKET:/var/run/docker.sock']}}" > compose.yaml
        export SOCKET=/var/run/docker.sock KUBECONFIG=$DIR/admin.conf
        SOCKET=/run/user/docker.sock compose up --dry-run 2>&1 | grep -o 'is not Corten.*'
        compose up --wait 2>&1 | grep -o 'refuses other requests'
        kubectl get -n demo deployment a -o 'jsonpath={"{"}"apiVersion": "v1", "kind": "Pod", "metadata": {"{"}"name": "plain"}, "spec": {.spec.template.spec}}' |
            kubectl patch --local -f - -p '{"spec": {"affinity": null}}' -o json | kubectl create -n demo -f - > /dev/null
        kubectl wait -n demo --for=condition=Ready pod/plain > /dev/null
        docker create --name other busybox > /dev/null
        stop -KILL; up
        compose exec a /cli/docker ps -a --format 'compose {{.Names}}' | sort
        kubectl exec -n demo plain -- /cli/docker ps -a --format 'pod {{.Names}}'"#;
    assert_eq!(
        run(&host, script)?,
        "is not Corten's socket, so it does not show the project's containers: mount /run/corten/docker.sock in its place\n\
         refuses other requests\ncompose demo-a-1\ncompose other\npod other\n"
    );
    Ok(())
}

#[test]
fn the_default_socket_is_left_to_other_engines_and_clusters() -> Result<()> {
    let Some((dockerd, host)) = Sandbox::tool("CORTEN_DOCKERD").zip(Host::create()?) else { return Ok(()) };
    let script = format!(
        r#"platform() {{
            docker -H "unix://$RUN/docker.sock" run --rm --mount type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock \
                $WITH_CLI /cli/docker info -f '{{{{.DockerRootDir}}}}' | sed "s,.*/,,"
        }}
        RUN=/run/other; up; platform; ls /run | grep docker || echo 'own run directory'
        corten down > /dev/null; sed -i 's,/run/other,/run/corten,g' "$DIR/data/corten.json"; RUN=/run/corten
        PATH={dockerd}:$PATH up; platform; ls /run | grep docker || echo installed
        stop -TERM; up; readlink /var/run/docker.sock
        mount -t tmpfs none /opt; mkdir scratch/etc scratch/etc-work; echo {{}} > daemon.json
        mount -t overlay -o lowerdir=/etc,upperdir=scratch/etc,workdir=scratch/etc-work overlay /etc
        PATH={dockerd}:$PATH dockerd --config-file daemon.json --data-root $PWD/scratch/dockerd --group root \
            --bridge none --iptables=false --ip6tables=false --storage-driver vfs > dockerd.log 2>&1 &
        until [ ! -L /run/docker.sock ] && docker info > /dev/null 2>&1; do kill -0 $!; sleep 0.1; done
        stop -TERM; up; platform
        corten down > /dev/null; docker info -f '{{{{.Driver}}}}'
        kill $!; wait $!
        up; corten down > /dev/null"#,
        dockerd = dockerd.display()
    );
    assert_eq!(
        run(&host, &script)?,
        "corten-docker\nown run directory\ncorten-docker\ninstalled\n/run/corten/docker.sock\ndockerd\nvfs\n"
    );
    Ok(())
}
