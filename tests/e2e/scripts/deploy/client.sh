# The client instead of the full program.
. "$(dirname "$0")/common.sh"
mount --bind "$CLIENT" corten
says 'client only' corten version

application web one
says https://shop.example.com corten deploy --host shop.example.com
same "$(get https://shop.example.com/file/message)" one
says one corten compose exec web /testbox cat /message
corten why deployment/web >&2
# The full program would ask the server on this machine.
says '"running": true' "$CLIENT" status -o json
says node-1 "$CLIENT" member list
