# Builds, images, networks and compose. The output must be the same on Corten and dockerd.

section "build"
mkdir -p app/src; cd app || return
echo one > src/a.txt; echo ignored > src/b.log; echo '**/*.log' > .dockerignore
cat > Dockerfile <<'END'
ARG BASE=busybox
FROM $BASE AS compile
ARG GREETING=hello
COPY src /src
RUN echo "$GREETING $(ls /src) $(cat /src/a.txt)" > /page && head -c 8 /dev/urandom | md5sum > /stamp

FROM $BASE
ENV PORT=80
LABEL tier=web
WORKDIR /www
COPY --from=compile --chown=nobody:nogroup /page index.html
COPY --from=compile /stamp .
EXPOSE $PORT
USER nobody
HEALTHCHECK --interval=100ms CMD wget -qO- http://127.0.0.1
CMD ["httpd", "-f"]
END
build() { docker build -q "$@" . >/dev/null 2>build.log || cat build.log; }
stamp() { docker run --rm "$1" cat stamp; }
build -t app:1; docker run --rm app:1 sh -c 'cat index.html; stat -c "%U %a" index.html; id -un'
docker inspect -f '{{json .Config.Env}} {{.Config.Labels}} {{.Config.ExposedPorts}} {{.Config.Cmd}} {{.Config.Healthcheck.Test}}' app:1
touch src/a.txt; build -t app:2; first=$(stamp app:1) && [ "$first" = "$(stamp app:2)" ] && echo cached
build -t app:3 --no-cache; [ "$first" = "$(stamp app:3)" ] || echo rebuilt
build -t app:stage --target compile --build-arg GREETING=hi; docker run --rm app:stage cat /page
printf 'FROM busybox\nRUN exit 9\n' | docker build -q -t broken -f - . >/dev/null 2>&1 || echo "failed"
docker images -q broken | wc -l

section "images"
docker tag app:1 example.test/team/app; docker images --format '{{.Repository}}:{{.Tag}}' -f label=tier | sort
docker save -o saved.tar app:3; docker rmi app:3 | head -1; try docker run --pull never app:3; docker load -i saved.tar
docker run --name edited -u root app:3 sh -c 'echo edited > index.html; rm stamp'
try docker rmi app:3
docker commit -c 'CMD ["cat", "index.html"]' edited app:edited >/dev/null; docker run --rm app:edited; docker run --rm app:edited ls
docker export edited | docker import - app:flat >/dev/null; docker run --rm app:flat cat /www/index.html
docker rm edited; docker rmi example.test/team/app

section "networks"
docker network create --subnet 172.29.5.0/24 front >/dev/null; docker network create back >/dev/null
docker run -d --init --name web --network front --network-alias site --ip 172.29.5.9 -p 8080:80 app:1 >/dev/null
until_output healthy docker inspect -f '{{.State.Health.Status}}' web
docker run --rm --network front busybox wget -qO- http://web http://site; curl -sS http://127.0.0.1:8080
docker run --rm --network back busybox nc -w 1 172.29.5.9 80 </dev/null 2>/dev/null || echo isolated
docker network connect back web; docker run --rm --network back busybox wget -qO- http://web
docker port web 80 | head -1
docker run --rm -p 8080:80 busybox true 2>&1 | grep -o 'port is already allocated'
docker network rm front 2>&1 | grep -o 'has active endpoints'; docker rm -f web; docker network prune -f | sort

section "compose"
cat > compose.yaml <<'END'
services:
  web:
    build: {context: ., args: {GREETING: "${GREETING:-hello}"}}
    init: true
    ports: ["8081:80"]
  seed:
    image: busybox
    command: sh -c 'echo seeded >> /data/state'
    volumes: [data:/data]
  worker:
    build: {context: ., target: compile}
    init: true
    command: sh -c 'cat /data/state; wget -qO- http://web; sleep 999'
    volumes: [data:/data]
    depends_on:
      web: {condition: service_healthy}
      seed: {condition: service_completed_successfully}
volumes:
  data:
END
compose() { docker compose --progress quiet "$@" 2>compose.log || { echo "exit $?"; cat compose.log; }; }
compose up -d --build >/dev/null; curl -sS http://127.0.0.1:8081
until_output 2 sh -c 'docker compose logs worker | wc -l'; compose logs --no-color worker
compose ps -a --format '{{.Service}} {{.State}} {{.Health}}'
compose exec -T web cat index.html; compose run --rm -T --no-deps seed cat /data/state
GREETING=changed compose up -d --build --wait web >/dev/null; curl -sS http://127.0.0.1:8081
compose up -d --no-deps --no-recreate --scale worker=3 worker; compose ps -q worker | wc -l
compose down -v; docker ps -aqf label=com.docker.compose.project; docker volume ls -q; docker network ls --format '{{.Name}}'
