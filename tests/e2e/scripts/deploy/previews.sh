. "$(dirname "$0")/common.sh"

application shop production
cat > compose.yaml <<'END'
services:
  web: {build: ., ports: ["80:8080"], depends_on: [db]}
  db: {image: "localhost/testbox:v1", ports: ["5432:8080"], volumes: ["./data:/data"]}
END
says https://shop.example.com corten deploy --host shop.example.com
corten compose exec db /testbox write /data/row production
fails 'cannot have the name of its namespace' corten deploy -p shop --ttl 1s --host shop.example.com

echo preview > message
preview=(deploy -p pr-1 --host pr-1.example.com)
says 'will be removed at' corten "${preview[@]}" --ttl 3d
same "$(get https://{shop,pr-1}.example.com/file/message | xargs)" 'production preview'
corten compose -p pr-1 exec db /testbox write /data/row preview
says preview corten compose -p pr-1 exec web /testbox get http://db:8080/file/data/row
address=$(k get service db -o 'jsonpath={.spec.clusterIP}')
says hello corten compose exec web /testbox tcp "$address:7000" hello
fails "" corten compose -p pr-1 exec web /testbox tcp "$address:7000" hello
fails 'pr-1 is a preview' corten "${preview[@]}"
says pr-1 corten compose ls

# Other commands keep the objects in the preview.
says 'will be removed at' corten "${preview[@]}" --ttl 20s
corten compose -p pr-1 restart db
soon none all,pvc,secrets,configmaps,ingresses,networkpolicies,leases pr-1
says production corten compose exec web /testbox get http://db:8080/file/data/row

# The next deployment deletes its image.
echo production > message
same "$(manifests shop/corten-previews/pr-1-web)" 1
says https://shop.example.com corten deploy --host shop.example.com
lacks warning
same "$(manifests shop/corten-previews/pr-1-web)" 0

application api api
says https://api.example.com on_node deploy -n shop --host api.example.com
fails 'api exists and is not a preview' corten deploy -p api --ttl 1s --host api.example.com
none jobs expiry

# An administrator's context is `default`, but `compose -p shop` means production.
fails 'shop exists in namespace shop' on_node deploy -p shop --ttl 1h --host pr-1.example.com
says 'will be removed at' on_node deploy -p pr-2 --ttl 1h --host http://pr-1.example.com
says pr-2 on_node compose -p pr-2 down -v
same "$(k -n default get deployments -o name)" ""
