# Functions of the scripts that compare `corten compose` with Docker Compose.
#
# COMPOSE is the command, ENGINE is `corten` or `docker`, ADDRESS is the machine's, and OUTSIDE is a process of another
# machine. A case prints what it observes, and that must be equal on both engines.

# `idle` serves /etc over HTTP. Docker Compose ignores `first` and `second`, which choose the node.
ANCHORS='x-idle: &idle
  image: busybox
  command: [sh, -c, "trap exit TERM; httpd -p 80 -h /etc; sleep 900 & wait"]
x-first: &first {placement: {constraints: [node.role == manager]}}
x-second: &second {placement: {constraints: [node.hostname == node-2]}}'
WORK=$PWD
CASE=0

c() { $COMPOSE -p "$PROJECT" "$@"; }

# Starts a case for these keys of a service, and removes the project of the previous one.
key() {
    [ -e compose.yaml ] && { c down -v >/dev/null 2>&1 & }
    echo "== $*"
    PROJECT=p$((++CASE))
    mkdir "$WORK/$PROJECT" && cd "$WORK/$PROJECT" || exit
}

# Writes the file from its services and the rest.
file() { printf '%s\nservices: {%s}\n%s\n' "$ANCHORS" "$1" "${2:-}" >compose.yaml; }

up() {
    file "$@"
    c up --wait >up.log 2>&1 || { echo "broken: up failed"; cat up.log; }
}

# Starts the service `a` with these keys.
one() { up "a: {<<: *idle, $1}" "${2:-}"; }

inside() { c exec -T "$1" sh -c "exec 2>&1; $2" </dev/null; }

# Prints whether a service gets a response from a host.
reach() { inside "$1" "timeout 3 wget -qO /dev/null http://$2/passwd 2>/dev/null && echo $2 responds || echo $2 does not"; }

outside() { nsenter -t "$OUTSIDE" -n "$@"; }

# Prints the first of these files of the cgroup of `a` that exists.
cgroup() { inside a "cd /sys/fs/cgroup; cat $* 2>/dev/null | head -1"; }

# Requires Corten's last `up` to have reported a difference.
reported() { [ "$ENGINE" = docker ] || grep -qF -- "$1" up.log || { echo "broken: not reported: $1"; cat up.log; }; }

# Requires Corten to run `a` with a key that it ignores, and to say so.
ignored() {
    key "$1"
    [ "$ENGINE" = docker ] || { one "$1: $2"; reported "services.a.$1 is ignored"; }
}

# Requires Corten to refuse a key before it creates anything.
refused() {
    key "$1"
    [ "$ENGINE" = docker ] && return
    file "a: {<<: *idle, $1: $2}"
    c up -d >up.log 2>&1 && echo "broken: $1 was accepted"
    reported "services.a.$1"
    kubectl get namespace "$PROJECT" --ignore-not-found
}

image() { printf 'FROM busybox\n%s\n' "$1" >Dockerfile; }
