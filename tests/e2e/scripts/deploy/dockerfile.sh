. "$(dirname "$0")/common.sh"

application web one
same "$(corten deploy --host shop.example.com)" https://shop.example.com
same "$(get https://shop.example.com/file/message)" one

application api api
says https://api.example.com corten deploy --host api.example.com -e 'PRICE=$5'
lacks warning
says 'PRICE=$5' get https://api.example.com/env
says one corten compose exec api /testbox get http://web:8080/file/message

cd ../web
echo two > message
says '200 OK' corten deploy --host shop.example.com
lacks warning
same "$(get https://shop.example.com/file/message)" two

echo 'ENTRYPOINT ["/testbox", "cat", "/missing"]' >> Dockerfile
fails 'rolled back' corten deploy --host shop.example.com
has 'why: '
lacks 'rollout undo'
same "$(get https://shop.example.com/file/message)" two
same "$(get https://api.example.com/file/message)" api
soon none leases,ingresses deploy
