. "$(dirname "$0")/common.sh"

fails 'neither a Dockerfile nor a Compose file' corten deploy --host shop.example.com
application web one
deploy=(deploy --host http://shop.example.com)
fails 'acme-email' corten deploy --host shop.example.com
none deployments web
fails 'needs the role `edit`' corten "${deploy[@]}" -n default
says '200 OK' corten "${deploy[@]}"

# No request fails, whatever happens below.
for _ in $(seq 3000); do get http://shop.example.com/version || echo failed; sleep 0.2; done > ../requests 2>&1 &

echo two > message
fails 'does not lead to this cluster' corten deploy --host http://wrong.example.com
has "it resolves to $OUTSIDE, and the ingress proxy has $SERVER"
fails 'acme-email' corten deploy --host shop.example.com
fails 'update that project with -p web' corten "${deploy[@]}" -p other
k -n default create ingress taken --class=corten --rule='api.example.com/*=none:80'
fails 'belongs to namespace default' corten deploy --host http://api.example.com
has 'no service has changed'
fails 'no previous release' corten compose rollback
serves one
fails '404 Not Found' corten "${deploy[@]}" --check-path /file/missing
has 'rolled back'
serves one

# Starts an update that never becomes ready.
start_stuck() {
    : > ../stuck
    "${as_user[@]}" "${deploy[@]}" -e PORT=9 > ../stuck 2>&1 &
    stuck=$!
    soon grep 'web: updating' ../stuck
}
await_stuck() { wait "$stuck" || { local code=$?; cat ../stuck; return $code; }; }
start_stuck
fails 'another deployment of web is in progress' corten "${deploy[@]}"
kill -INT "$stuck"
fails interrupted await_stuck
has 'rolled back'
serves one

start_stuck
nft 'table ip cut { chain output { type filter hook output priority 0; tcp dport 6443 drop; }; }'
fails 'lost the connection' await_stuck
nft delete table ip cut
serves one
says 'has locked the project' corten "${deploy[@]}"
serves two

# The old pods keep their port.
fails 'rolled back' corten "${deploy[@]}" --port 9 --wait-timeout 3
corten compose rollback
serves one
same "$(sort -u ../requests)" v1
says '200 OK' corten "${deploy[@]}" --port 81 -e PORT=81
serves two
