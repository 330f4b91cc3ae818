. "$(dirname "$0")/common.sh"

mkdir -p blog/{conf/sub,site/empty,data}
cd blog
echo one > app.conf
echo nested > conf/sub/run.sh
chmod 750 conf/sub/run.sh
chown 65534 conf/sub/run.sh
seq 200000 | tee big.txt > site/large
ln -s large site/link
echo large > site/.dockerignore
echo local > data/row
cat > compose.yaml <<'END'
services:
  web:
    image: localhost/testbox:v1
    ports: ["127.0.0.1:8080:8080"]
    depends_on: [reader]
    volumes:
      - ./app.conf:/app.conf
      - ./conf:/conf:ro
      - /conf/cache
      - ./site:/site
      - ./app.conf:/site/app.conf
      - ./data/uploads:/site/uploads
      - ./big.txt:/big.txt:ro
      - ./data:/data
      - /etc/localtime:/etc/localtime:ro
  reader:
    image: localhost/testbox:v1
    expose: [8080]
    volumes: ["./data:/data:ro"]
END
web() { corten compose exec web /testbox "$@"; }
says 'web: would be created' corten compose up --dry-run
says './conf is copied to /conf' corten compose up --wait
has "starts without this machine's files"
has 'set the variable TZ'
has 'port-forward -n shop service/blog-web 8080'
same "$(web cat /app.conf /conf/sub/run.sh /site/app.conf | xargs)" 'one nested one'
says 750 web stat /conf/sub/run.sh
web cat /site/link | cmp - site/large
web cat /big.txt | cmp - big.txt
web write /data/row remote
web write /site/uploads/photo photo
says photo web get http://reader:8080/file/data/uploads/photo
says 'web: same settings' corten compose up --wait

# Neither Finder nor another name of the directory changes anything.
touch {conf,site}/.DS_Store
ln -s blog ../alias
cd ../alias
sed -i 's|- \./|- ${PWD}/|' compose.yaml
says 'web: same settings' corten compose up --wait

# Another checkout has the same volumes.
mkdir ../elsewhere
cp -a . ../elsewhere/blog
cd ../elsewhere/blog
echo two | tee app.conf > site/new
says 'web: updating' corten compose up --wait
same "$(web cat /app.conf /site/new /data/row | xargs)" 'two two remote'
corten compose rollback
same "$(web cat /app.conf /data/row | xargs)" 'one remote'
says remote corten compose run --rm -T reader cat /data/row
says './data is kept in the volume' on_node compose -n shop up --dry-run reader
corten compose stop web
corten compose start web
corten compose down -v
soon none all,pvc,secrets,networkpolicies blog

# The data of a project that was started on a node stays there.
k label namespace shop pod-security.kubernetes.io/enforce-
echo 'services: {db: {image: "localhost/testbox:v1", volumes: ["./data:/data"]}}' > compose.yaml
on_node compose -p shop up --wait
fails 'would take the place of the data in' corten compose -p shop up --wait
on_node compose -p shop down
fails 'would take the place of the data in' corten compose -p shop up --wait
sed -i 's|"./data:/data"|{type: bind, source: ./data, target: /data, x-corten-mount: volume}|' compose.yaml
says 'is kept in the volume' corten compose -p shop up --wait

mounts() { echo "services: {$1: {image: 'localhost/testbox:v1', volumes: ['$2']}}" > compose.yaml; }
mounts db ./conf:/data:ro
fails 'would take the place of the volume' corten compose -p shop up
mounts db ./moved:/data
fails 'would take the place of the volume' on_node compose -p shop up
mounts web ./conf:/conf:ro
on_node compose -p shop up --wait
fails 'the files on its node' corten compose -p shop up
touch conf/.env
fails 'may publish secrets' corten compose up
ln -s ~/.kube keys
mounts web ./keys:/keys:ro
fails 'is outside the project' corten compose up
