# The Windows client under Wine, with the paths and files of a Windows user.
. "$(dirname "$0")/common.sh"
export WINEPREFIX=$HOME/wine/prefix WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml=' LC_ALL=C.UTF-8
mkdir -p "$WINEPREFIX"
trap 'wineserver -k' EXIT
wineserver -p
wine wineboot --init > /dev/null 2>&1
corten() { env -u KUBECONFIG wine "$CLIENT" "$@"; }
web() { corten compose exec -T web /testbox "$@"; }
fails 'has no `corten up`' corten up
fails 'no kubeconfig' corten why

profile=$WINEPREFIX/drive_c/users/root
mkdir -p "$profile"/{.kube,"Café Shop"/{app/src,conf/sub}}
# `>` in Windows PowerShell writes UTF-16.
sed 's/$/\r/' .kube/config | iconv -t UTF-16 > "$profile/.kube/config"
cd "$profile/Café Shop"
echo one | tee app/src/{message,secret} > conf/sub/file
seq 200000 > large
printf '%s\r\n' 'FROM localhost/testbox:v1' 'COPY src \' ' /src' 'EXPOSE 8080' > app/Dockerfile
printf 'src/secret\r\n' > app/.dockerignore
printf 'GREETING=hello\r\n' > "$profile/shop.env"
printf 'name: blog\r\n' > name.yaml
export COMPOSE_FILE='C:\users\root\Café Shop\compose.yaml;name.yaml'
sed 's/$/\r/' > compose.yaml <<'END'
services:
  web:
    build: .\app
    env_file: ~\shop.env
    volumes:
      - .\conf:/etc/conf:ro
      - C:\users\root\Café Shop\large:/large:ro
      - .\var\data:/var/data
      - /etc/localtime:/etc/localtime:ro
END
says Pushed corten build -t app:1 '.\app'
says https://shop.example.com corten deploy --host shop.example.com
has './var/data is kept in the volume'
has 'set the variable TZ'
same "$(web cat /src/message /etc/conf/sub/file | xargs)" 'one one'
says 755 web stat /src/message
fails secret web cat /src/secret
web cat /large | cmp - large
get https://shop.example.com/env | grep -x GREETING=hello
says one corten compose run --rm -T -v 'C:\users\root\Café Shop\conf:/other:ro' web cat /other/sub/file
says one script -qec "stty rows 24 cols 80; env -u KUBECONFIG wine '$CLIENT' compose exec web /testbox cat /src/message" /dev/null

# Wine turns SIGINT into Ctrl-C.
echo 'RUN ["/testbox", "sleep", "600"]' >> app/Dockerfile
env -u KUBECONFIG wine "$CLIENT" deploy --host shop.example.com > "$said" 2>&1 &
soon grep RUN "$said"
kill -INT $!
wait $! && exit 1
has interrupted
none leases deploy
same "$(get https://shop.example.com/file/src/message)" one

corten why deployment/blog-web >&2
corten search-logs . > /dev/null
says blog-web corten history
says '"running": true' wine "$CLIENT" status -o json
corten compose down -v
