# A machine that is not a node, in a mount namespace of its own. `corten` runs there without privileges, with the role
# `edit` in the namespace `shop`. `k` is an administrator's kubectl.
set -Eeuo pipefail
trap 'echo "failed at line $LINENO: $BASH_COMMAND" >&2' ERR
trap 'kill $(jobs -p) 2> /dev/null || true' EXIT
mkdir -p "$HOME/.kube"
cd "$HOME"
said=$HOME/said

as_user=(setpriv --reuid=65534 --regid=65534 --clear-groups env -u KUBECONFIG -u TMPDIR "$HOME/corten")
corten() { "${as_user[@]}" "$@"; }
on_node() { "$CORTEN" "$1" --data-dir "$DATA" "${@:2}"; }
k() { "$KUBECTL" -n shop "$@"; }
get() { curl -fsS -m5 --cacert "$SSL_CERT_FILE" "$@"; }
same() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: expected [$2], got [$1]" >&2; exit 1; }; }
has() { grep -qF -- "$1" "$said" || { echo "line ${BASH_LINENO[-2]}: the output lacks [$1]" >&2; exit 1; }; }
lacks() { same "$(grep -F -- "$1" "$said" || true)" ""; }
# `exits CODE PHRASE COMMAND…` leaves both outputs for `has` and `lacks`.
exits() {
    local code=0
    "${@:3}" > "$said" 2>&1 || code=$?
    { echo "[$SECONDS s] ${*:3}"; cat "$said"; } >&2
    same "$code" "$1"
    has "$2"
}
says() { exits 0 "$@"; }
fails() { exits 1 "$@"; }
soon() { for _ in $(seq 600); do "$@" > /dev/null 2>&1 && return; sleep 0.1; done; "$@"; }
none() { local names; names=$(k get "$1" -o name) && ! grep -- "$2" <<< "$names"; }
manifests() { find "$DATA/images" -path "*/registry/${1//\//+}/manifests/*" | wc -l; }
serves() { same "$(get http://shop.example.com/file/message)" "$1"; }
# Enters a new directory with a Dockerfile. Its application serves the file `message`.
application() {
    mkdir "$HOME/$1"
    cd "$HOME/$1"
    echo "$2" > message
    printf 'FROM localhost/testbox:v1\nCOPY message /\nEXPOSE 8080\n' > Dockerfile
}
# Adds a second user, `colleague`, with a kubeconfig of their own.
add_colleague() {
    "$CORTEN" user add colleague --role edit --namespace shop --data-dir "$DATA" > "$HOME/colleague.conf"
    chown 65534 "$HOME/colleague.conf"
}
colleague() { corten "$1" --kubeconfig "$HOME/colleague.conf" "${@:2}"; }

printf '%s\n' "127.0.0.1 localhost" "$SERVER "{shop,api,www,staging,pr-1}.example.com "$OUTSIDE wrong.example.com" > hosts
mount --bind hosts /etc/hosts
# The user may not be able to enter the program's directory.
touch corten
mount --bind "$CORTEN" corten

"$CORTEN" user add dev --role edit --namespace shop --data-dir "$DATA" > .kube/config
export SSL_CERT_FILE=$HOME/root.crt
cp "$ROOT" "$SSL_CERT_FILE"
chown -R 65534 .kube
chown 65534 .
chmod o+x ..
