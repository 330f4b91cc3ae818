# Three servers and a worker. The user's kubeconfig names node-2, which builds and then fails.
. "$(dirname "$0")/common.sh"

"$CORTEN" config set image-isolation true --kubeconfig "$KUBECONFIG"
k label node node-2 corten.dev/build=true
k label node node-4 --overwrite kubernetes.io/arch=riscv64
second=$(k get node node-2 -o 'jsonpath={.status.addresses[?(@.type=="InternalIP")].address}')
"$CORTEN" user renew dev --data-dir "$DATA" --server "https://$second:6443" > .kube/config

application shop one
echo 'services: {web: {build: ., ports: ["80:8080"], deploy: {replicas: 4}}}' > compose.yaml
deploy=(deploy --host http://shop.example.com)
says "pushing $second:6443/shop/shop-web" corten "${deploy[@]}"
serves one
same "$(k get pods -o 'jsonpath={.items[*].spec.nodeName}' | xargs -n1 | sort -u | xargs)" 'node-1 node-2 node-3'

touch ../power-off
soon test ! -e ../power-off
echo two > message
corten "${deploy[@]}"
for _ in $(seq 20); do serves two; done
corten compose rollback
for _ in $(seq 20); do serves one; done
