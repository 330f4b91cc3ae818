# A month of a Django project on three servers. Two users each have a checkout, and neither uses kubectl.
. "$(dirname "$0")/common.sh"
add_colleague
for image in "$CORTEN_DJANGO_IMAGES"/*; do "$CORTEN" image import --data-dir "$DATA" "$image"; done
mkdir a b
cp -r "$(dirname "$0")/../../applications/django" a/shop
cp -r a/shop b/shop
page() { get -m60 "https://${1:-shop}.example.com"; }
shows() { [ "$(page "${2:-}")" = "$1" ]; }
pull() { cp -r "$HOME/$1"/shop/{compose.yaml,notes} .; }

# The first deployment lacks a variable, which one command adds.
cd a/shop
printf '%s\n' DATABASE_PASSWORD=hunter2 REDIS_PASSWORD=hunter3 > .env
fails SECRET_KEY corten deploy --host shop.example.com
says '200 OK' corten app env set SECRET_KEY=hunter4 MAIL_KEY=first
get https://shop.example.com/add/note
soon shows 'one first [note]'
get -X PUT -d photo https://shop.example.com/uploads/photo
says secretKeyRef k get deployments,replicasets,jobs,pods,configmaps -o yaml 2> /dev/null
lacks hunter
says secretKeyRef on_node history deployment/web -n shop -o json 2> /dev/null
lacks hunter

# The uploads need no database, so this request may never fail.
for _ in $(seq 6000); do get -m70 https://shop.example.com/uploads/photo || echo -n failed; echo; sleep 0.2; done > "$HOME/requests" 2>&1 &
requests=$!

# The colleague, who has no .env, changes a secret and adds a migration.
cd "$HOME/b/shop"
says 'web: updating' colleague app env set MAIL_KEY=second
lacks 'db: '
shows 'one second [note]'
sed -i 's/"one"/"two"/' notes/urls.py
cat > notes/migrations/0002_title.py <<'END'
from django.db import migrations, models
class Migration(migrations.Migration):
    dependencies = [("notes", "0001_initial")]
    operations = [migrations.AddField("Note", "title", models.TextField(null=True))]
END
says 'web-release: completed' colleague deploy
has 'db: same settings'
lacks warning
says '[X] 0002_title' colleague app run django-admin showmigrations
shows 'two second [note]'

# A bad release, a bad variable and a rollback.
cd "$HOME/a/shop"
pull b
echo 'raise RuntimeError("bad")' >> notes/migrations/0002_title.py
fails 'rolled back' corten deploy
pull b
says 'by colleague' corten app status
says 'not run again' corten app rollback
shows 'one second [note]'
says '200 OK' corten deploy
shows 'two second [note]'
kill $requests
same "$(sort -u "$HOME/requests")" photo
fails 'without end' corten app env set SSL_REDIRECT=1
shows 'two second [note]'

# A scheduled job and a second host name.
sed -i '/^  db:/i\  report:\n    <<: *django\n    command: celery -A notes.tasks call notes.tasks.add --args [\\"nightly\\"]\n    x-corten-schedule: "* * * * *"' compose.yaml
says 'report: scheduled' corten deploy
says https://www.example.com corten app host add www.example.com
has_run() { page www | grep nightly; }
soon has_run || soon has_run
says 'scheduled for * * * * *' corten app status
sed -i 's/"\* \* \* \* \*"/"0 3 * * *"/' compose.yaml
says 'changing its schedule' corten deploy
has https://www.example.com

# Staging gets a dump of production, and a preview has its own values.
cd "$HOME/b/shop"
pull a
says https://staging.example.com colleague deploy -p staging --inherit-from shop --host staging.example.com
shows 'two second []' staging
bin=/usr/lib/postgresql/15/bin
colleague app exec db $bin/pg_dump --clean > ../dump.sql
colleague app exec -p staging db $bin/psql -q -v ON_ERROR_STOP=1 < ../dump.sql
same "$(page staging)" "$(page)"
colleague app remove -p staging --yes
fails 'DATABASE_PASSWORD is missing' colleague deploy -p pr-1 --ttl 1d --host pr-1.example.com
printf '%s\n' DATABASE_PASSWORD=a REDIS_PASSWORD=b SECRET_KEY=c > .env
says 'will be removed at' colleague deploy -p pr-1 --ttl 1d --host pr-1.example.com
shows 'two None []' pr-1
says https://pr-1.example.com corten app list
corten app releases >&2

corten app remove -p pr-1 --yes
says 'volume uploads: removed' corten app remove --yes
soon none all,cronjobs,pvc,secrets,ingresses,networkpolicies,leases .
same "$(k get configmaps -o name)" configmap/kube-root-ca.crt
same "$(manifests 'shop/*')" 0
