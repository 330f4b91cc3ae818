# Uses the server at the address $1 with a user's kubeconfig. proxy.py writes proxy.log.
set -euxo pipefail
unset {HTTP,HTTPS,ALL,NO}_PROXY {http,https,all,no}_proxy
proxy=dev:p%40ss@127.0.0.1:3128

# exits CODE TEXT COMMAND...
exits() {
    local code=0
    "${@:3}" > output 2>&1 || code=$?
    cat output
    [ $code = "$1" ] && grep -qF -- "$2" output
}

# Checks that both programs take the route $1: `direct` or `proxied`.
both() {
    for command in "kubectl get pods" "$CORTEN compose ls"; do
        before=$(wc -l < proxy.log)
        $command
        if [ "$(wc -l < proxy.log)" = "$before" ]; then [ "$1" = direct ]; else [ "$1" = proxied ]; fi
    done
}

set_cluster() { kubectl config set-cluster "$(kubectl config view -o 'jsonpath={.clusters[0].name}')" "$@"; }

$CORTEN user add dev --role edit -n shop --kubeconfig "$KUBECONFIG" > dev.conf
admin=$KUBECONFIG
export KUBECONFIG=$PWD/missing:$PWD/dev.conf
both direct
KUBECONFIG=missing exits 1 "none of its files exists: missing" $CORTEN compose ls

HTTPS_PROXY=http://$proxy both proxied
https_proxy=$proxy both proxied
HTTPS_PROXY=http://$proxy NO_PROXY=$1 both direct
HTTPS_PROXY=http://$proxy no_proxy=$1/24 both direct
HTTP_PROXY=http://$proxy ALL_PROXY=http://$proxy both direct
HTTPS_PROXY=http://dev:wrong@127.0.0.1:3128 exits 1 "the proxy 127.0.0.1:3128: " $CORTEN compose ls
grep "add $1 to NO_PROXY" output
HTTPS_PROXY=socks4://$proxy exits 1 "must be http, https or socks5" $CORTEN compose ls

# Each listed server has its own route.
set_cluster --server "https://$1:1"
sed -i "/^- cluster:/a\\    extensions: [{name: corten.dev/servers, extension: {servers: ['https://$1:6443']}}]" dev.conf
HTTPS_PROXY=http://$proxy NO_PROXY=$1:1 exits 0 "using https://$1:6443" $CORTEN compose ls

# From here on, only the proxy can resolve the server's name.
sed -i -E "s#https://$1:[0-9]+#https://cluster.test:6443#g" dev.conf
set_cluster --tls-server-name kubernetes
mkdir app
echo 'services: {web: {build: ., command: sleep 1000, stop_grace_period: 0s}}' > app/compose.yaml
printf 'FROM busybox\nRUN echo built > /file\n' > app/Dockerfile
compose="$CORTEN compose -f app/compose.yaml"
HTTPS_PROXY=http://$proxy $compose up --detach --wait
for scheme in socks5 http; do
    set_cluster --proxy-url $scheme://$proxy
    NO_PROXY='*' both proxied
    exits 0 built $compose exec -T web cat /file
done

mkfifo app/pipe
ln -s ../app/pipe app/link
$compose cp app web:/
$compose exec -T web test -L /app/link -a -p /app/link

iconv -t UTF-16 dev.conf -o dev.utf16
mv dev.utf16 dev.conf
fingerprint=$(openssl x509 -in "$CA" -outform der | sha256sum | head -c 64)
exits 0 "now trusts only" $CORTEN certificate update-kubeconfig "$fingerprint"
both proxied

sed -E 's#https://[0-9.]+:#https://kubernetes:#' "$admin" > admin.conf
HTTPS_PROXY=http://$proxy timeout 30 $CORTEN hollow --kubeconfig admin.conf --data-dir "$PWD/hollow" > output &
until grep "hollow nodes are Ready" output; do kill -0 $!; sleep 0.2; done
kill $!
wait
