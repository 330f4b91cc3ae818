//! The commands of `corten compose` besides a plain `up`: pulls, daily use, dry runs and rollbacks.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::Result;
use corten_testkit::{Background, Sandbox, eventually};
use serde_json::json;

use crate::common::Host;
use crate::images::HTPASSWD;

const TIMEOUT: Duration = Duration::from_secs(840);

/// Shell functions. `says PHRASE COMMAND…` and `fails PHRASE COMMAND…` leave both outputs in the file `said`.
/// `push NAME N` pushes an image whose variable `VERSION` is N, and `versions SERVICE` prints that of each replica.
const PRELUDE: &str = r#"
    trap 'echo "failed at line $LINENO: $BASH_COMMAND" >&2' ERR
    same() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: expected [$2], got [$1]" >&2; exit 1; }; }
    has() { grep -qF -- "$1" said || { echo "line ${BASH_LINENO[-2]}: no [$1] in:" >&2; cat said >&2; exit 1; }; }
    says() { "${@:2}" > said 2>&1 || { cat said >&2; return 1; }; has "$1"; }
    fails() { if "${@:2}" > said 2>&1; then echo "succeeded: ${*:2}" >&2; cat said >&2; exit 1; fi; has "$1"; }
    soon() { for _ in $(seq 240); do "$@" > /dev/null 2>&1 && return; sleep 0.5; done; "$@"; }
    k() { kubectl -n demo "$@"; }
    c() { $COMPOSE -p demo "$@"; }
    push() {
        crane push $BUSYBOX ${1%:*}:base
        crane mutate ${1%:*}:base --env VERSION=$2 -t $1
    } > /dev/null
    versions() { for pod in $(c ps -q $1); do k exec $pod -- sh -c 'echo $VERSION'; done | xargs; }
    as_tenant() {
        kubectl create namespace demo
        k create serviceaccount ci
        k create rolebinding ci --clusterrole=edit --serviceaccount=demo:ci
        cp $KUBECONFIG tenant
        kubectl --kubeconfig tenant config set-credentials ci --token=$(k create token ci)
        kubectl --kubeconfig tenant config set-context --current --user=ci --namespace=demo
        COMPOSE="$CORTEN compose --kubeconfig tenant"
    } > /dev/null
    trust_registry() {
        export SSL_CERT_FILE=$DATA/pki/ca.crt
        kubectl create serviceaccount pusher
        kubectl create rolebinding pusher --clusterrole=edit --serviceaccount=default:pusher
        kubectl create token pusher | crane auth login $SERVER -u any --password-stdin
    } > /dev/null
"#;

/// Runs a script in which `c` is `compose`.
fn script_with(host: &Host, compose: &str, script: &str) -> Result<()> {
    // The line numbers are then those of the script.
    host.write("prelude.sh", PRELUDE)?;
    host.write("script.sh", &format!(". ./prelude.sh{script}"))?;
    let shell = (host.program(["bash", "-Eeuo", "pipefail", "script.sh"]))
        .env("COMPOSE", compose)
        .env("CORTEN", host.sandbox.program())
        .env("DATA", host.sandbox.data_dir())
        .env("SERVER", host.sandbox.url().replace("https://", ""))
        .env("ADDRESS", host.sandbox.address())
        .env("BUSYBOX", host.tools.join("busybox.tar"));
    shell.timeout(TIMEOUT).run().map(drop)
}

/// Runs a script in which `c` is `corten compose` on the server's node.
fn script(host: &Host, script: &str) -> Result<()> {
    let compose =
        format!("{} compose --data-dir {}", host.sandbox.program().display(), host.sandbox.data_dir().display());
    script_with(host, &compose, script)
}

/// Serves a registry with the user `jane:secret` on port 5000 of a machine.
fn serve_registry(host: &Host, machine: &Sandbox, name: &str) -> Result<Option<Background>> {
    let Some(program) = Sandbox::tool("CORTEN_REGISTRY") else { return Ok(None) };
    let dir = host.work_dir();
    let config = json!({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": dir.join("registry")}},
        "http": {"addr": "127.0.0.1:5000"},
        "auth": {"htpasswd": {"realm": "test", "path": dir.join("htpasswd")}},
    });
    host.write("htpasswd", HTPASSWD)?;
    host.write("registry.yml", &config.to_string())?;
    let serve = machine.inside([program]).args(["serve"]).args([dir.join("registry.yml")]);
    let process = machine.in_background(&serve, &dir.join(format!("{name}.log")))?;
    eventually("the registry listens", TIMEOUT, || machine.enter(|| Ok(TcpStream::connect("127.0.0.1:5000")?)))?;
    Ok(Some(process))
}

#[test]
fn a_push_is_deployed_and_rolled_back() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    script(
        &host,
        r#"
        trust_registry
        echo "services: {app: {image: '$SERVER/default/app:latest', command: sleep 900, init: true,
            deploy: {update_config: {order: stop-first}}}}" > compose.yaml
        push $SERVER/default/app:latest 1
        c up --wait
        says 'app: unchanged' c up --wait
        push $SERVER/default/app:latest 2
        says 'app: would be updated (image); INTERRUPTED' c up --dry-run
        c up --wait
        same "$(echo in | c run --rm -T app sh -c 'echo $VERSION $(cat)')" '2 in'
        same "$(c exec -u 33 app sh -c 'echo $VERSION $(id -u)')" '2 33'
        c rollback
        same "$(versions app)" 1
        "#,
    )
}

#[test]
fn a_push_to_the_cluster_reaches_two_nodes_and_a_tenant() -> Result<()> {
    let Some((host, _lan)) = Host::start_with_worker()? else { return Ok(()) };
    script(
        &host,
        r#"
        trust_registry
        on_node=$COMPOSE
        as_tenant
        echo "services: {app: {image: '$SERVER/default/app:latest', pull_policy: '\${POLICY:-missing}',
            command: sleep 900, init: true, scale: 2}}" > compose.yaml
        version=0
        for COMPOSE in "$COMPOSE" "$on_node"; do
            for policy in missing always; do
                export POLICY=$policy
                push $SERVER/default/app:latest $((++version))
                c up --wait
                same "$(versions app)" "$version $version"
                says 'app: unchanged' c up --wait
            done
        done
        same "$(k get pods -o jsonpath='{.items[*].spec.nodeName}' | xargs -n1 | sort -u | xargs)" 'node-1 node-2'
        push $SERVER/default/app:latest 5
        says 'app: unchanged' c up --wait --pull never
        fails NotFound k get secret compose-registry-credentials
        COMPOSE="$CORTEN compose --kubeconfig tenant"
        rm compose.yaml
        c rollback
        same "$(versions app)" '3 3'
        says 'only the namespace demo' c ls
        has 'running(2)'
        fails Forbidden kubectl --kubeconfig tenant get --raw "/corten/v1/repositories?image=$SERVER/default/app&namespace=other"
        c down
        "#,
    )
}

#[test]
fn a_private_image_of_an_application_needs_its_registry_only_once() -> Result<()> {
    let Some((host, _lan)) = Host::start_with_worker()? else { return Ok(()) };
    // The worker cannot reach it.
    let Some(_registry) = serve_registry(&host, &host.sandbox, "first")? else { return Ok(()) };
    script(
        &host,
        r#"
        as_tenant
        kubectl label node node-1 corten.dev/build=true
        deploy() { $CORTEN deploy --kubeconfig tenant -p demo --no-check "$@"; }
        echo secret | docker login localhost:5000 -u jane --password-stdin
        echo "services: {app: {image: 'localhost:5000/app:latest', command: sleep 900, init: true, scale: 2,
            healthcheck: {disable: true}}}" > compose.yaml
        push localhost:5000/app:latest 1
        says 'copying localhost:5000/app:latest' deploy --host http://app.test --port 80
        same "$(k get pods -l compose.corten.dev/service -o jsonpath='{.items[*].spec.nodeName}' | xargs -n1 | sort | xargs)" 'node-1 node-2'
        fails NotFound k get secret compose-registry-credentials

        push localhost:5000/app:latest 2
        says 'app: unchanged' deploy
        same "$(c run --rm -T app sh -c 'echo $VERSION')" 1
        c pull
        deploy
        same "$(versions app)" '2 2'
        docker logout localhost:5000
        says 'app: unchanged' deploy
        c rollback
        same "$(versions app)" '1 1'
        says 'demo/corten-copies/demo-app: removed' c down -v
        "#,
    )
}

#[test]
fn a_private_registry_serves_all_nodes_with_the_credentials_of_docker_login() -> Result<()> {
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(()) };
    let Some(_first) = serve_registry(&host, &host.sandbox, "first")? else { return Ok(()) };
    let _second = serve_registry(&host, &lan.hosts[0], "second")?;
    script(
        &host,
        r#"
        on_node=$COMPOSE
        as_tenant
        as_tenant=$COMPOSE COMPOSE=$on_node
        login() { echo secret | docker login $1 -u jane --password-stdin; }
        stored() { k get secret compose-registry-credentials -o jsonpath='{.data.\.dockerconfigjson}' | base64 -d; }
        login localhost:5000; login 127.0.0.1:5000
        app=localhost:5000/app:latest
        echo "services: {app: {image: '\${IMAGE:-$app}', pull_policy: '\${POLICY:-missing}', command: sleep 900,
            init: true, scale: 2}}" > compose.yaml
        push $app 1
        c up --wait
        same "$(k get pods -o jsonpath='{.items[*].spec.nodeName}' | xargs -n1 | sort | xargs)" 'node-1 node-2'
        same "$(stored)" '{"auths":{"localhost:5000":{"auth":"amFuZTpzZWNyZXQ="}}}'

        push $app 2
        says 'app: unchanged' c up --wait
        says 'app: would be updated (image); no interruption' c up --dry-run --pull always
        says 'app: unchanged' c up --dry-run
        c pull; c up --wait
        same "$(versions app)" '2 2'
        says 'app: unchanged' c up --wait --pull always
        push $app 3
        POLICY=daily c up --wait
        push $app 4
        POLICY=daily says 'app: unchanged' c up --wait
        POLICY=every_1s c up --wait
        same "$(versions app)" '4 4'
        POLICY=every_day fails 'invalid pull_policy `every_day`' c up --wait
        c rollback
        same "$(versions app)" '3 3'

        COMPOSE=$as_tenant
        push $app 5
        c up --wait --pull always
        same "$(versions app)" '5 5'
        says 'app: unchanged' c up --wait
        push $app 6
        c pull; c down
        same "$(k get secrets -o name)" ''
        c up --wait
        same "$(versions app)" '6 6'

        # Without credentials, the command cannot ask the registry, but the nodes can.
        docker logout localhost:5000
        POLICY=always c up --wait
        POLICY=always says 'app: unchanged' c up --wait
        DOCKER_CONFIG=other login localhost:5000
        DOCKER_CONFIG=other push $app 7
        POLICY=always c up --wait
        same "$(versions app)" '7 7'
        pods=$(c ps -q)
        IMAGE=localhost:5000/absent POLICY=always fails 'a node cannot get the image of app' c up --wait

        # New credentials restart nothing.
        mkdir rotated; echo '{"auths":{"localhost:5000":{"auth":"bmV3Om5ldw=="}}}' > rotated/config.json
        DOCKER_CONFIG=rotated POLICY=always says 'credentials stored' c up --wait --pull missing
        same "$(stored)" "$(cat rotated/config.json)"
        same "$(c ps -q)" "$pods"
        COMPOSE=$on_node
        POLICY=always fails '401' c up --wait
        IMAGE=busybox c up --wait
        fails NotFound stored
        c down -v
        same "$(k get configmaps -o name)" configmap/kube-root-ca.crt
        "#,
    )
}

/// Works alike with `docker compose` and `corten compose`.
const DAILY_USE: &str = r#"
    cat > compose.yaml <<'FILE'
services:
  db:
    image: busybox
    command: sh -c 'echo started; echo row > /data/index.html; exec httpd -f -p 5432 -h /data'
    init: true
    healthcheck: {test: "wget -qO- http://127.0.0.1:5432", interval: 1s, retries: 60}
    volumes: ["data:/data"]
  web:
    build:
      dockerfile_inline: |
        FROM busybox
        ARG WORD=default
        RUN echo $$WORD > /word; echo app:x:33:34::/home/app:/bin/sh >> /etc/passwd
    command: sh -c 'mkdir /www; cp /page /www/index.html; exec httpd -f -p 80 -h /www'
    init: true
    environment: {A: file, B: file}
    ports: ["8000:80"]
    volumes: ["./page:/page:ro", "cache:/cache:ro"]
    depends_on: {db: {condition: service_healthy, restart: true}}
  slow:
    image: busybox
    command: sh -c 'trap "sleep 4; echo done > /out/stopped; exit" TERM; sleep 900 & wait'
    stop_grace_period: 1s
    volumes: ["./out:/out"]
volumes: {data: , cache: }
FILE
    edit() { echo $1 > page.new; mv page.new page; }
    serves() { [ "$(curl -sS -m 5 http://127.0.0.1:8000)" = $1 ]; }
    running() { c ps --services | sort | xargs; }
    edit one
    same "$(c config --services | sort | xargs)" 'db slow web'
    same "$(c config --volumes | sort | xargs)" 'cache data'
    same "$(c config --images | sort | xargs)" 'busybox busybox demo-web'
    c build --build-arg WORD=built

    same "$(c run --rm -T --no-deps web cat /word < /dev/null)" built
    same "$(running)" ''
    same "$(c run --rm -T web wget -qO- http://db:5432 < /dev/null)" row
    same "$(running)" db
    c run --rm -T --service-ports -v ./out:/out web \
        sh -c 'echo once > /tmp/index.html; httpd -h /tmp; until [ -e /out/served ]; do sleep 1; done' < /dev/null &
    soon serves once
    touch out/served
    wait $!
    c up --wait --no-deps web
    same "$(running)" 'db web'
    c up --wait
    soon serves one
    same "$(c ls -q) $(c port web 80)" 'demo 0.0.0.0:8000'
    fails 81/tcp c port web 81
    fails 'port is already allocated' c run --rm -T --service-ports web true

    code=0
    echo in | B=shell c run --rm -T -e 'A=$(B) $B' -e B -u app -w /etc -v ./page:/other:ro web \
        sh -c 'echo $(cat - /other) "$A" $B $(id -u):$(id -g) $PWD; echo problem >&2; exit 7' > stdout 2> stderr || code=$?
    same "$code $(cat stdout) $(grep -x problem stderr)" '7 in one $(B) $B shell 33:34 /etc problem'
    same "$(c run --rm -T --no-deps --entrypoint 'echo a' web < /dev/null)" a
    c run --rm -T --no-deps -v cache:/other web touch /other/file < /dev/null
    same "$(c exec web ls /cache)" file
    head -c 20000000 /dev/urandom > large
    c run --rm -T --no-deps web cat < large | cmp - large
    same "$(c run --rm -T --no-deps web seq 30000 < /dev/null | { sleep 12; wc -l; })" 30000
    fails absent c run --rm -T --no-deps --entrypoint /absent db < /dev/null
    fails 'no such service' c run --rm absent
    c run -d --name demo-extra -p 127.0.0.1:8001:80 -v ./out:/out web \
        sh -c 'mkdir /www; echo extra > /www/index.html; httpd -p 80 -h /www; until [ -e /out/quit ]; do sleep 1; done'
    says demo-extra c ps -a
    has '127.0.0.1:8001->80/tcp'
    soon says extra curl -sS -m 5 http://127.0.0.1:8001
    fails connect curl -sS -m 5 http://$ADDRESS:8001
    same "$(c exec db sh -c 'for i in $(seq 20); do wget -qO- http://web; done' | sort -u)" one
    touch out/quit

    same "$(c exec -u app web sh -c 'echo $(id -u):$(id -g) $HOME')" '33:34 /home/app'
    same "$(c exec -u 5:6 web sh -c 'echo $(id -u):$(id -g)')" 5:6
    fails 'unable to find user ghost' c exec -u ghost web id
    says 'httpd -f -p 5432' c top db
    says started c logs --since 1h db
    same "$(c logs --since $(($(date +%s) + 2)) db)" ''

    mkdir -p 'a dir/sub'; echo text > 'a dir/sub/-f'; chmod 750 'a dir/sub/-f'; chown 12:13 'a dir/sub/-f'; ln -s sub 'a dir/link'
    c cp 'a dir' web:/new; c cp 'a dir' web:/new; c cp 'a dir/.' web:/www; c cp large web:/www/renamed
    same "$(c exec web sh -c 'cat /new/sub/-f "/new/a dir/link/-f" /www/sub/-f; stat -c "%a %u" /new/sub/-f' | xargs)" 'text text text 750 12'
    c cp web:/new back; c cp web:/new/sub/-f back; c cp web:/www/renamed copy; c cp web:/new/sub back/link/
    cmp copy large
    same "$(stat -c '%a %u' back/-f back/sub/sub/-f | xargs) $(readlink back/link)" '750 0 750 0 sub'
    fails absent c cp web:/absent .
    fails 'no such directory' c cp page web:/absent/

    edit two
    c restart web
    soon serves two
    edit three
    db=$(c ps -q db)
    c up --wait --force-recreate web
    soon serves three
    web=$(c ps -q web)
    c up --wait
    same "$(c ps -q web) $(c ps -q db)" "$web $db"
    edit four
    c restart db
    soon serves four

    c stop -t 20 slow
    same "$(cat out/stopped) $(running)" 'done db web'
    c stop
    same "$(running)" ''
    fails connect curl -sS -m 5 http://127.0.0.1:8000
    c start web
    same "$(running)" 'db web'
    soon serves four
    c rm -f
    same "$(c ps -a --services | sort | xargs)" 'db web'
    c up --wait
    c down db
    c down db; c stop db
    same "$(running)" slow
    rm out/stopped
    c down -t 20 -v --remove-orphans
    same "$(cat out/stopped) $(c ls -q)" 'done '
"#;

#[test]
fn daily_use() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    script(&host, DAILY_USE)
}

#[test]
fn daily_use_is_that_of_docker_compose() -> Result<()> {
    let Some(host) = Host::start_dockerd()? else { return Ok(()) };
    script_with(&host, "docker compose", DAILY_USE)
}

#[test]
fn one_off_containers_and_other_users_stay_confined() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    script(
        &host,
        r#"
        cat > compose.yaml <<'FILE'
services:
  inner: {image: busybox, command: sleep 900, init: true, user: "1000", networks: [back]}
  job: {image: busybox, command: echo ran, deploy: {mode: replicated-job}}
networks: {back: {internal: true}}
FILE
        c up --wait
        kubectl run outside --image=localhost/testbox:v1
        kubectl wait --for=condition=Ready pod/outside --timeout=120s
        outside=http://$(kubectl get pod outside -o jsonpath={.status.podIP}):8080/version
        same "$(c run --rm job wget -qO- $outside)" v1
        same "$(c run --rm inner sh -c "timeout 3 wget -qO- $outside; echo \$?")" 143
        says /dev/pts/ script -qec "$COMPOSE -p demo run --rm job tty" /dev/null
        code=0; timeout --preserve-status -s INT 10 $COMPOSE -p demo run inner || code=$?
        same $code 130
        fails 'no such service' c stop absent
        c run -d --rm job true
        is_clean() { [ "$(k get jobs -o name) $(k get pods -l compose.corten.dev/one-off -o name)" = 'job.batch/job ' ]; }
        soon is_clean
        says 'job: created' c start --wait job
        same "$(c logs --no-log-prefix job | sort -u)" ran

        k annotate replicasets --all corten.dev/finished-pods=1
        says 'inner: restarting' c up --wait inner
        says 'inner: unchanged' c up --wait inner

        same "$(c exec -u root inner id -u)" 0
        c cp compose.yaml inner:/etc
        kubectl label namespace demo pod-security.kubernetes.io/enforce=restricted
        for user in root 0 +0:5 nobody; do fails 'Pod Security level restricted' c exec -u $user inner id; done
        same "$(c exec -u 5 inner id -u)" 5
        fails "copying as the container's user" c cp compose.yaml inner:/bin
        kubectl label namespace demo pod-security.kubernetes.io/enforce-
        fails 'invalid user' c exec -u 4294967295 inner id
        k patch deployment inner -p '{"spec": {"template": {"spec": {"securityContext": {"runAsNonRoot": true}}}}}'
        c up --wait inner
        fails runAsNonRoot c exec -u root inner id
        "#,
    )
}

#[test]
fn the_ports_of_a_one_off_container_are_open_to_other_machines_while_it_runs() -> Result<()> {
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(()) };
    script(
        &host,
        r#"
        echo 'services: {app: {image: busybox, init: true, ports: [80]}}' > compose.yaml
        fails 'use `--publish PORT:80`' c run --rm --service-ports app true
        fails 'use `--publish PORT:80`' c run --rm -p 81:80 -p 82:80 app true
        fails 70000 c run --rm -p 70000:80 app true
        same "$(kubectl get namespace demo --ignore-not-found)" ''
        c run -d --name first -p 8000:80 app sh -c 'echo first > /tmp/index.html; httpd -h /tmp; until [ -e /quit ]; do sleep 1; done'
        c run -d --name second -p 8001:81 app sh -c 'echo second > /tmp/index.html; exec httpd -f -p 81 -h /tmp'
        "#,
    )?;
    let get = |port: u16| {
        let url = format!("http://{}:{port}", host.sandbox.address());
        lan.hosts[0].inside(["curl", "-sS", "-m", "2", &url]).run()
    };
    for (port, page) in [(8000, "first"), (8001, "second")] {
        assert_eq!(eventually("the port is open", Duration::from_secs(30), || get(port))?.trim(), page);
    }
    script(
        &host,
        r#"
        echo "services: {app: {image: busybox, init: true, ports: ['8000:80'],
            command: sh -c 'echo service > /tmp/index.html; exec httpd -f -h /tmp'}}" > compose.yaml
        fails 'already allocated to the one-off container first' c up --wait
        fails 'already allocated to the one-off container second' c run --rm -p 8001:80 app true
        k exec first -- touch /quit
        k wait --for=jsonpath={.status.phase}=Succeeded pod/first --timeout=60s
        c up --wait
        "#,
    )?;
    assert_eq!([get(8000)?.trim(), get(8001)?.trim()], ["service", "second"]);
    script(&host, "\nc down; same \"$(kubectl get namespace demo --ignore-not-found)\" ''")?;

    // A node that is down never confirms that a removed container has ended.
    lan.hosts[0].power_off()?;
    script(
        &host,
        r#"
        kubectl create namespace demo
        soon k run left --image=busybox --port=80 --overrides='[{"op": "add", "path": "/spec/nodeName", "value": "node-2"},
            {"op": "add", "path": "/spec/containers/0/ports/0/hostPort", "value": 8000}]' --override-type=json \
            -l compose.corten.dev/one-off=app,compose.corten.dev/project=demo,app.kubernetes.io/managed-by=corten-compose
        fails 'already allocated to the one-off container left' c run --rm -p 8000:80 app true
        k delete pod left --wait=false
        c run --rm -p 8000:80 app true
        "#,
    )
}

#[test]
fn a_dry_run_changes_nothing_and_a_rollback_restores_everything() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    script(
        &host,
        r#"
        cat > compose.yaml <<'FILE'
services:
  web:
    image: busybox
    command: sh -c '${START:-true} && mkdir /www && cat /run/secrets/token /greeting > /www/index.html && exec httpd -f -p 80 -h /www'
    init: true
    ports: ["${PORT:-8000}:80"]
    secrets: [token]
    configs: [greeting]
    x-corten-ingress: ${DOMAIN:-one.test}
  db:
    image: busybox
    command: sleep 900
    init: true
    environment: {PASSWORD: "${PASSWORD:-first}"}
    volumes: ["data:/data", "./files:/files"]
  old: {build: {dockerfile_inline: FROM busybox}, command: sleep 900, init: true}
volumes: {data: }
secrets: {token: {file: token}}
configs: {greeting: {content: "${GREETING:-hello}"}}
FILE
        state() { k get deployments,services,networkpolicies,ingresses,secrets,configmaps,pvc -o jsonpath='{range .items[*]}{.kind}/{.metadata.name}:{.metadata.generation} {end}'; }
        page() { curl -sS -m 5 http://127.0.0.1:$1 | xargs; }
        echo one > token
        says 'old: would be built and created' c up --dry-run
        has 'Namespace demo: would be created'
        same "$(kubectl get namespace demo --ignore-not-found)$(docker images -q demo-old)$(find -name files)" ''
        c up --wait
        c up --wait; c restart old; c stop web; c up --wait
        fails 'no previous release' c rollback
        c exec db touch /data/kept
        names=$(k get deployments,services,networkpolicies,ingresses -o name)

        echo two > token
        export PORT=8001 GREETING=hi DOMAIN=two.test PASSWORD=second
        sed -i 's/^  old: .*/  new: {image: busybox, command: sleep 900, init: true, volumes: [\/more]}/' compose.yaml
        before=$(state)
        says 'web: would be updated (configs, ports, secrets); no interruption' c up --dry-run --remove-orphans
        has 'db: would be updated (environment.PASSWORD); INTERRUPTED, because it has a writable volume'
        has 'new: would be created'; has 'old: would be removed'; has 'Ingress web-ingress: would be updated'
        same "$(grep -c second said || true) $(state)" "0 $before"
        c up --wait --remove-orphans
        same "$(page 8001)" 'two hi'
        # These push the first version out of the Deployment's own history.
        c restart web; c restart web; c restart web; c up --wait

        # The state after a failed `up` is no release.
        PASSWORD=third START=false fails 'web exited with code 1' c up --wait
        PASSWORD=fourth START=false fails 'web exited with code 1' c up --wait
        mv compose.yaml away.yaml
        c rollback
        same "$(c exec db sh -c 'echo $PASSWORD') $(page 8001)" 'second two hi'
        c rollback
        same "$(c exec db sh -c 'echo $PASSWORD /data/*') $(page 8000)" 'first /data/kept one hello'
        same "$(k get deployments,services,networkpolicies,ingresses -o name)" "$names"
        same "$(k get ingress web-ingress -o jsonpath={.spec.rules[0].host}) $(k get pvc -o name | wc -l)" 'one.test 2'
        fails 'no previous release' c rollback

        for PASSWORD in a b c d e f; do c -f away.yaml up --wait db; done
        same "$(k get secrets -o name | grep -c compose-release)" 5
        c down -v
        same "$(kubectl get namespace demo --ignore-not-found)" ''
        "#,
    )
}

#[test]
fn commands_end_when_a_node_is_down() -> Result<()> {
    let Some((host, lan)) = Host::start_with_worker()? else { return Ok(()) };
    script(
        &host,
        r#"
        echo "services: {app: {image: busybox, command: sleep 900, init: true, scale: 2, environment: [VERSION]}}" > compose.yaml
        VERSION=1 c up --wait
        VERSION=2 c up --wait
        says node-2 c ps
        "#,
    )?;
    lan.hosts[0].power_off()?;
    script(
        &host,
        r#"
        soon kubectl wait --for=condition=Ready=Unknown node/node-2 --timeout=1s
        c rollback
        same "$(versions app)" '1 1'
        says 'app: stopped' c stop -t 1
        c start --wait
        c restart
        same "$(versions app)" '1 1'
        "#,
    )
}
