# The commands of `corten app`, on an application with only a Dockerfile.
. "$(dirname "$0")/common.sh"

application web one
fails 'web is not deployed' corten app status
says 'stored for the next deployment' corten app env set MAIL_KEY=hunter2
says https://shop.example.com corten deploy --host shop.example.com --release-command 'cat /message'
has 'web-release: completed'
says MAIL_KEY=hunter2 get https://shop.example.com/env
says secretKeyRef k get deployments,replicasets,jobs,pods,configmaps -o yaml 2> /dev/null
lacks hunter2

echo two > message
same "$(corten deploy)" https://shop.example.com
same "$(get https://shop.example.com/file/message)" two

# None of these needs the files.
cd ..
app() { corten app -p web "$@"; }
says 'web: updating' app env set MAIL_KEY=changed
lacks web-release
says MAIL_KEY=changed get https://shop.example.com/env
says '308 Permanent Redirect' app host add api.example.com --redirect-to shop.example.com
same "$(get -L 'https://api.example.com/file/message')" two
says two app run cat /message
says MAIL_KEY=changed app exec /testbox env
says 'env set MAIL_KEY' app releases
says 'not run again' app rollback 1
same "$(get https://shop.example.com/file/message)" one
says MAIL_KEY=hunter2 get https://shop.example.com/env
says 'Release 5: rollback to 1, by dev' app status
says https://shop.example.com corten app list

fails 'use --yes' app remove
# Another Ingress shares the certificate.
k create ingress archive --rule shop.example.com/archive=archive:80,tls=web-tls
certificate=$(k get secret web-tls -o 'jsonpath={.metadata.uid}')
says 'images shop/web-web: removed' app remove --yes
same "$(k get secret web-tls -o 'jsonpath={.metadata.uid}')" "$certificate"
same "$(manifests shop/web-web)" 0
soon none all,ingresses,configmaps,networkpolicies web
