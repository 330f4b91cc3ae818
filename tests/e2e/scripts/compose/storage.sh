key volumes
image 'RUN mkdir -p /seeded /anonymous /parent/child && echo image >/seeded/file && chown -R 7:8 /seeded && chmod 750 /seeded
VOLUME /anonymous /parent/child'
mkdir bound && echo host >bound/file
services='a: {<<: *idle, image: localhost/volumes, build: ., environment: {V: "${V:-1}"},
    volumes: ["data:/seeded", "./bound:/bound:ro", "parent:/parent", {type: tmpfs, target: /memory, tmpfs: {size: 1m, mode: 0700}}]}'
up "$services" 'volumes: {data: , parent: }'
inside a 'stat -c "%a %u:%g" /seeded /seeded/file /memory; ls -A /seeded; cat /bound/file; touch /bound/new'
inside a 'for dir in seeded anonymous parent/child memory; do echo $dir >/$dir/kept; done'
V=2 up "$services" 'volumes: {data: , parent: }'
inside a 'echo $V; cat /seeded/kept /anonymous/kept /parent/child/kept; ls /memory'

key volumes
# An image without a shell.
printf 'FROM busybox AS files\nRUN mkdir /d && echo seed >/d/file\nFROM localhost/testbox:v1\nCOPY --from=files --chown=3:4 /d /d\n' >Dockerfile
up 'a: {build: ., image: localhost/bare, volumes: ["data:/d"]}, b: {<<: *idle, volumes: ["data:/d:ro"], depends_on: [a]}' 'volumes: {data: }'
inside b 'cat /d/file; stat -c %u:%g /d/file'

key volumes
mkdir device && echo host >device/file
one 'volumes: ["bound:/bound", "memory:/memory"]' "volumes:
  bound: {driver_opts: {type: none, o: bind, device: $PWD/device}}
  memory: {driver_opts: {type: tmpfs, device: tmpfs, o: 'size=2m,uid=9'}}"
inside a 'cat /bound/file; echo container >/bound/new; stat -fc %T /memory; stat -c %u /memory'
cat device/new

key volumes_from
image 'RUN mkdir /code && echo php >/code/index
VOLUME /code'
up 'fpm: {<<: *idle, image: localhost/code, build: ., volumes: [/anonymous, "data:/named", "./bound:/bound"]},
    web: {<<: *idle, volumes_from: ["fpm:ro"]}, cron: {<<: *idle, volumes_from: [fpm]}' 'volumes: {data: }'
inside cron 'for dir in anonymous named bound code; do echo $dir >/$dir/new; done'
for service in fpm web; do inside $service 'cat /code/index /anonymous/new /named/new /bound/new /code/new'; done

key configs secrets
echo -n hidden >token
one 'secrets: [token, {source: token, target: other}], configs: [{source: text, target: /etc/text}]' \
    'secrets: {token: {file: token}}
configs: {text: {content: hello}}'
inside a 'cat /run/secrets/token /run/secrets/other /etc/text; echo'
