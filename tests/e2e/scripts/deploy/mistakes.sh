# The mistakes of two users, A and B, in one namespace.
. "$(dirname "$0")/common.sh"
add_colleague

application shop one
cat > compose.yaml <<'END'
services:
  app:
    build: .
    image: notes
    ports: ["80:8080"]
    environment: {MAIL_KEY: "${MAIL_KEY}"}
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate: {build: ., image: notes, command: [cat, /message]}
  seed: {image: "localhost/testbox:v1", command: [exit, "0"], restart: on-failure}
  db: {image: "localhost/testbox:v1", volumes: ["data:/data"]}
volumes: {data: }
END
cp -r . ../colleague
echo MAIL_KEY=hunter2 > .env
mkdir .git
printf '[remote "origin"]\n\turl = git@git.test:team/shop.git\n' > .git/config
says 'from compose.yaml' corten deploy --host http://shop.example.com
lacks 'this deployment'
says 'app: unchanged' corten deploy

# B has no .env, and builds an image with the same name.
cd ../colleague
says 'keeping the stored MAIL_KEY' colleague deploy -p shop
says MAIL_KEY=hunter2 get http://shop.example.com/env
echo unreleased > message
MAIL_KEY=other colleague deploy -p staging --host http://api.example.com
colleague compose -p shop build
says unreleased colleague compose -p shop run --rm app cat /message
cd ../shop
says one corten compose run --rm app cat /message
lacks migrate
same "$(k logs job/migrate)" one

# A rejected release does not come back.
echo rejected > message
fails 'rolled back' corten deploy --check-path /file/missing
same "$(grep -c 'seed: restarting' "$said")" 1
says one corten compose run --rm app cat /message
says one corten app run migrate
says 'app: unchanged' corten compose up --dry-run
says 'app: restarting' corten compose restart
lacks migrate

# A terminal is asked, and a script is warned.
echo one > message
printf 'services: {db: {ports: ["5432:8080"]}}' > compose.override.yaml
answer() { env -u CI script -qec "${as_user[*]} deploy ${*:2}" /dev/null <<< "$1"; }
MAIL_KEY='' fails 'was not confirmed' answer n --host http://pr-1.example.com
has 'from compose.yaml, compose.override.yaml'
has 'opens port 5432/tcp of db on every node'
has 'stops serving shop.example.com'
has 'empties the variables MAIL_KEY of app'
lacks building
serves one
rm compose.override.yaml
sed -i s/shop.git/other.git/ .git/config
says 'replaces the application from git.test/team/shop' corten deploy

# The host name follows a renamed service, and no request fails.
for _ in $(seq 3000); do get http://shop.example.com/version || echo failed; sleep 0.1; done > ../requests 2>&1 &
sed -i 's/^  app:/  web:/' compose.yaml
echo renamed > message
says 'shop.example.com moves from app to web' corten deploy
for _ in $(seq 10); do serves renamed; done
says 'removes the service app' corten deploy --remove-orphans

# Settings last, and one that breaks the service is not kept.
corten app scale 2
corten app host add db=http://shop.example.com:8080/file/data
corten app exec db /testbox write /data/row kept
says kept get http://shop.example.com/file/data/row
fails 'was not stored' corten app env set PORT=9 --wait-timeout 3
fails 'not a stored variable' corten app env unset PORT
says 'web: unchanged' corten deploy
says '2/2 ready' corten app status
fails 'last host name' corten app host remove shop.example.com
echo partial > message
corten compose up --wait --build web
fails 'has changed since its release' corten app env set A=1

# An old migration that fails does not prevent a rollback.
sed -i 's#command: \[cat, /message\]#command: [get, "http://db:8080/healthz"]#' compose.yaml
corten deploy
sed -i 's#get, "http://db:8080/healthz"#cat, /message#' compose.yaml
echo newer > message
corten deploy
same "$(sort -u ../requests)" v1
corten app exec web /testbox get http://db:8080/healthz/off
says 'migrate failed' corten compose rollback
serves partial

# The volume of a Dockerfile can follow into a Compose file.
application site site
echo 'VOLUME /data' >> Dockerfile
corten deploy --host http://www.example.com
corten app exec /testbox write /data/row kept
echo 'services: {web: {build: .}}' > compose.yaml
fails 'no longer uses the volume site-site-' answer n
name=$(grep -o 'name: site-[0-9a-f]*' "$said")
echo "{services: {web: {build: ., volumes: ['data:/data']}}, volumes: {data: {$name}}}" > compose.yaml
says 'moves from site to web' corten deploy --remove-orphans
lacks 'no longer uses'
says kept get http://www.example.com/file/data/row
corten compose down
says 'images shop/site-web: removed' corten app remove --yes
cd ../shop

# Removing staging leaves the images of production.
says 'kept for another project' corten app remove -p staging --yes
corten app restart web
serves partial

# A removal has no files, but leaves a volume that they have declared external since, until they take that back.
application blog post
volume() {
    echo "{services: {db: {image: 'localhost/testbox:v1', volumes: ['a:/a']}}, volumes: {a: {$1}}}" > compose.yaml
    corten compose up --wait
}
volume ''
corten compose exec db /testbox write /a/row kept
volume 'external: true, name: blog-a'
corten app remove --yes
volume ''
says kept corten compose exec db /testbox cat /a/row
says 'volume blog-a: removed' corten app remove --yes
