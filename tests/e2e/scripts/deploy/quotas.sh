. "$(dirname "$0")/common.sh"

application shop one
deploy=(deploy --host http://shop.example.com)
service() { echo "services: {web: {build: ., ports: ['80:8080'], $1}}" > compose.yaml; }
has_limit() { [ "$(k get quota all -o 'jsonpath={.status.hard.limits\.memory}')" = "$1" ]; }
quota() {
    k create quota all --hard "limits.memory=$1,secrets=$2" --dry-run=client -o yaml | k apply -f -
    soon has_limit "$1"
}
service 'volumes: [/data]'
corten "${deploy[@]}"

# The old pod is not stopped for one that the quota refuses.
quota 120Mi 10
echo two > message
fails CORTEN_BUILD_MEMORY corten "${deploy[@]}"
export CORTEN_BUILD_MEMORY=20Mi
fails 'must specify limits.memory' corten "${deploy[@]}"
lacks updating
serves one

# A new volume is filled.
service 'mem_limit: 100m, volumes: [/data, /new]'
corten "${deploy[@]}"
serves two

# A rollback needs room for neither a second pod nor the record of the release.
quota 121Mi 0
echo three > message
fails 'rolled back to the previous release' corten "${deploy[@]}" --check-path /file/missing
serves two

# A rolling update waits for the room that its old pods make.
# A file that does not load may declare a volume external.
echo 'volumes: {data: {external: true}' > ../broken.yaml
fails 'no volume was deleted' corten compose -p shop -f ../broken.yaml down -v
corten compose down -v
quota 150Mi 10
service 'mem_limit: 50m, deploy: {replicas: 2}'
corten "${deploy[@]}"
echo four > message
corten "${deploy[@]}"
serves four
quota 120Mi 2
echo five > message
fails 'needs room for one more pod' corten "${deploy[@]}"
lacks 'cannot be stored'
serves four
