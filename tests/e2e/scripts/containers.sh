# Containers and volumes. The output must be the same on Corten and dockerd.

section "run: streams and exit codes"
docker run --rm busybox sh -c 'echo out; echo err >&2; exit 3' 2>err.txt; echo "exit $? stderr: $(cat err.txt)"
echo piped | docker run --rm -i busybox cat
head -c 20000000 /dev/zero | docker run --rm -i busybox cat | wc -c
docker run --rm busybox printf 'no newline'; echo
docker run --rm -t busybox sh -c 'tty; echo $TERM' | od -c
for command in nope /etc; do docker run --rm busybox $command 2>/dev/null; echo "$command: exit $?"; done
docker ps -aq | wc -l

section "lifecycle"
since=$(date +%s.%N)
docker create --name life -l app=demo busybox sh -c 'echo run >> /count; trap "exit 7" TERM; wc -l < /count; sleep 99 & wait' >/dev/null
state() { docker inspect -f '{{.State.Status}} running={{.State.Running}} exit={{.State.ExitCode}}' "$1"; }
state life
docker start life; until_output 1 docker logs life; state life
docker pause life; state life; try docker exec life true; docker unpause life
try docker unpause life; try docker rm life; try docker run --name life busybox
docker restart life; until_output 2 docker logs --tail 1 life
docker stop life; state life; docker wait life; try docker kill life; try docker exec life true
docker logs life; docker logs -t life | sed -E 's/^[0-9T:.-]{29}Z/TIME/'
docker rename life lived; docker ps -a --format '{{.Names}} {{.Image}} {{.State}} {{.Label "app"}}'
docker rm lived; try docker inspect --type container lived
docker events --since "$since" --until "$(date +%s.%N)" -f type=container -f label=app=demo \
    --format '{{.Action}} {{index .Actor.Attributes "exitCode"}}' | grep -v -E '^(stop|kill)'

section "exec"
docker run -d --name box -e A=1 -w /tmp busybox sleep 99 >/dev/null
docker exec -e B=2 -u nobody -w /bin box sh -c 'echo $A $B $(id -un) $PWD; exit 5'; echo "exit $?"
echo input | docker exec -i box cat
docker exec -t box tty | od -c
docker exec box nope >/dev/null; echo "exit $?"
docker exec -w /nope box ls >/dev/null; echo "exit $?"
try docker exec -u nope box ls
docker exec -d box touch /tmp/detached; until_output detached docker exec box ls
docker top box -o pid,args | awk '{$1=""; print}'
docker stats --no-stream --format '{{.Name}} {{.PIDs}}' box
docker run --rm --pid container:box --network container:box busybox sh -c 'cat /proc/1/comm'
docker update --memory 64m --memory-swap 64m --restart on-failure:2 box
docker inspect -f '{{.HostConfig.Memory}} {{.HostConfig.RestartPolicy}}' box

section "cp, diff and export"
mkdir -p in/sub; echo one > in/sub/file; ln -s sub/file in/link; chmod 600 in/sub/file
docker cp -q in box:/tmp/; docker exec box sh -c 'cat in/link; stat -c "%a %n" in/sub/file; rm /bin/vi; ln -s / /tmp/root'
docker cp -q in/sub/file box:/tmp/root/../../escaped; docker exec box cat /escaped
docker cp -q box:/tmp/in out; docker cp -qL box:/tmp/in/link followed; find out followed -printf '%y %m %p\n' | sort
docker cp box:/tmp/in/. - | tar -t | sort
try docker cp box:/nope .
docker diff box | sort
docker export box | tar -t | grep -E '^(tmp/in|bin/vi$|escaped)' | sort
docker create --name new -h named -w /app/dir busybox cat file >/dev/null; docker cp -q in/sub/file new:/app/dir/; docker start -a new
docker cp new:/etc/hostname - | tar -xO; docker rm new
docker kill box; docker cp -q in/sub/file box:/stopped; docker cp box:/stopped - | tar -xO; docker rm box

section "volumes"
docker volume create --label a=b data; docker volume ls -f label=a=b --format '{{.Name}} {{.Driver}}'
docker run --rm -v data:/etc busybox sh -c 'echo kept > /etc/note'
docker create --name user -v data:/d:ro -v /anonymous -v "$PWD/in:/in" busybox sh -c 'cat /d/note /d/group /in/link; touch /d/x' >/dev/null
docker start -a user 2>&1 | sort; docker cp user:/d/note - | tar -xO
docker cp -q in/link user:/d/ 2>/dev/null; echo "exit $?"
docker inspect -f '{{range .Mounts}}{{println .Type .Destination .RW}}{{end}}' user | sort
docker run --rm --volumes-from user busybox cat /d/note
try docker volume rm data; docker volume ls -q | wc -l; docker rm -v user; docker volume ls -q
docker volume prune -f; docker volume prune -af | head -2; try docker volume inspect data
docker volume create -o type=tmpfs -o device=tmpfs -o o=size=1m,uid=7,noexec memory
docker run -d --name holder -v memory:/m busybox sleep 99 >/dev/null
docker run --rm -v memory:/m busybox sh -c 'echo shared > /m/file; stat -c %u /m; grep " /m " /proc/mounts | grep -o noexec'
docker exec holder cat /m/file; docker rm -f holder; docker run --rm -v memory:/m busybox ls /m; docker volume rm memory
docker volume create -o type=none -o "device=$PWD/in" -o o=bind,ro bound
docker run --rm -v bound:/b busybox sh -c 'cat /b/link; touch /b/x' 2>&1 | sort; docker volume rm bound; ls in
docker volume create gone; rm -r "$(dirname "$(docker volume inspect -f '{{.Mountpoint}}' gone)")"; docker volume rm -f gone

section "restart policies and health checks"
docker run -d --name flaky --restart on-failure:2 busybox sh -c 'echo try; exit 1' >/dev/null
until_output "exited 2" docker inspect -f '{{.State.Status}} {{.RestartCount}}' flaky; docker logs flaky
docker run -d --name checked --health-cmd 'cat /ok' --health-interval 50ms --health-retries 2 busybox sleep 99 >/dev/null
health() { docker inspect -f '{{.State.Health.Status}}' checked; }
until_output unhealthy health; docker exec checked touch /ok; until_output healthy health
for filter in health=healthy exited=1 status=running name=^fl ancestor=busybox before=checked; do
    echo "$filter:" $(docker ps -a -f $filter --format '{{.Names}}')
done
try docker ps -f color=red
curl -gs --unix-socket "${DOCKER_HOST#unix://}" 'http://docker/containers/json?filters={"name":["checked"]}' | grep -o '"/checked"'
docker container prune -f | grep -c '^[0-9a-f]\{64\}$'; docker rm -f checked

section "invalid options"
try docker run -m 1m busybox; try docker run --entrypoint= busybox; try docker run --name a busybox
try docker run -v /tmp:/a -v /etc:/a busybox; try docker run --mount type=bind,src=/nope,dst=/a busybox
try docker run --rm -u nope busybox; try docker run --cpuset-cpus 1-0 busybox; try docker run --log-driver nope busybox
try docker run --log-opt nope=1 busybox; try docker run --ipc nope busybox
docker ps -aq | wc -l
