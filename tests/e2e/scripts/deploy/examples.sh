. "$(dirname "$0")/common.sh"

for image in "$CORTEN_BASE_IMAGES"/*; do "$CORTEN" image import --data-dir "$DATA" "$image"; done
cp -r "$(dirname "$0")"/../../../../examples/{java-service,spa} .
cd java-service
says https://api.example.com corten deploy --host api.example.com
cd ../spa
says https://shop.example.com corten deploy --host shop.example.com
lacks warning:
says /assets/main- get https://shop.example.com
says 'Hello from Java' get https://shop.example.com/api/greeting

says 'spa: removed' corten compose down
says 'Hello from Java' get https://api.example.com/api/greeting
cd ../java-service
says 'Listening on port 8080' corten compose logs

"$CORTEN" user revoke dev --data-dir "$DATA"
fails revoked corten deploy --host api.example.com
says 'Hello from Java' get https://api.example.com/api/greeting
