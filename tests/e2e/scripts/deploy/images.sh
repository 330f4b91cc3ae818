. "$(dirname "$0")/common.sh"

# The settings of an image that only the node has.
application db db
printf '%s\n' 'VOLUME /data' 'HEALTHCHECK --interval=1s CMD ["/testbox", "cat", "/message"]' >> Dockerfile
on_node build -t localhost/db:1 .
echo 'services: {db: {image: "localhost/db:1", environment: [COUNT]}}' > compose.yaml
CORTEN_BUILD_MEMORY=invalid says 'has not been read' corten compose up --wait
says 'db: same settings' corten compose up --wait
has 'has not been read'
says 'db: healthy' corten compose up --wait --force-recreate
has 'reading localhost/db:1'
corten compose exec db /testbox write /data/row kept
says 'db: same settings' corten compose up --wait
lacks reading
COUNT=2 says 'its image has a VOLUME' corten compose up --wait
says kept corten compose exec db /testbox cat /data/row
same "$(manifests '*')" 0
COUNT=3 CORTEN_BUILD_MEMORY=invalid says 'db: healthy' corten compose up --wait
sed -i s/db:1/missing:1/ compose.yaml
fails 'cannot read localhost/missing:1' corten compose up --wait
says kept corten compose exec db /testbox cat /data/row

# A refused project leaves no namespace.
echo '{services: {db: {image: "localhost/db:1", volumes: ["a:/a"]}}, volumes: {a: {external: true}}}' > compose.yaml
fails 'not found in namespace refused' "$CLIENT" compose -p refused up --wait
none namespaces refused

# Replaced builds go after a week, unless a rollback needs them. A Job has no history that would keep them.
application shop 0
cat > compose.yaml <<'END'
services:
  web: {image: "localhost/testbox:v1", expose: [8080], depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {build: ., command: [cat, /message]}
END
deploy=(deploy --host web=http://shop.example.com)
for release in -1 0 1 2 3 4 5 6; do
    echo $release > message
    corten "${deploy[@]}"
done
same "$(manifests shop/shop-migrate)" 8
for release in 7 8; do
    echo $release > message
    corten deploy -p pr-1 --ttl 1h --host web=http://pr-1.example.com
done
echo 6 > message
touch -d '8 days ago' "$DATA"/images/registry/shop+shop-migrate/untagged/*
corten "${deploy[@]}"
same "$(manifests shop/shop-migrate)" 6
for release in 5 4 3; do
    corten compose rollback
    same "$(k logs job/migrate)" $release
done
corten compose -p pr-1 rollback
same "$(k logs job/pr-1-migrate)" 7
