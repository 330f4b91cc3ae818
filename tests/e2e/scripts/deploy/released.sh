# One laptop still has the client of 0.2.0, which knows nothing of stored settings.
. "$(dirname "$0")/common.sh"
touch released
mount --bind ../released released
old() { setpriv --reuid=65534 --regid=65534 --clear-groups env -u KUBECONFIG -u TMPDIR "$HOME/released" "$@"; }
has_settings() {
    says API_KEY=hunter2 get http://www.example.com/env
    has MAIL_KEY=letmein
    says kept corten app exec db /testbox cat /data/row
}

application shop one
cat > compose.yaml <<'END'
services:
  app: {build: ., expose: [8080], environment: {MAIL_KEY: "${MAIL_KEY}"}}
  db: {image: "localhost/testbox:v1", volumes: ["data:/data"]}
volumes: {data: }
END
echo MAIL_KEY=letmein > .env
old deploy --host app=http://shop.example.com
old compose exec db /testbox write /data/row kept

# The current client takes over.
says shop.example.com corten app status
fails 'corten deploy' corten app env set API_KEY=hunter2
corten deploy --host app=http://shop.example.com
corten app env set API_KEY=hunter2
corten app host add http://www.example.com
has_settings

# The earlier client ignores the settings, but deletes none.
says app old compose ps
echo two > message
old deploy --host app=http://shop.example.com
serves two
says API_KEY corten app env list
fails 'has changed since its release' corten app env set A=1
old compose rollback
serves one
has_settings
old compose down
rm .env
corten deploy
serves two
has_settings
