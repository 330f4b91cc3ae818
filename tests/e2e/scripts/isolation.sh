# The settings that depend on the kernel and the cgroup version. The output must be the same on Corten and dockerd.

section "run: settings"
docker run --rm -h box --domainname test -e A=1 -w /made/here -u nobody --group-add 77 busybox sh -c 'id; pwd; env | sort'
docker run --rm --entrypoint echo busybox one two
docker run --rm --read-only --tmpfs /t:size=1m --shm-size 2m busybox sh -c 'touch /x; df -k /t /dev/shm | awk "{print \$2}"' 2>&1 | sort
docker run --rm --cap-drop ALL --cap-add chown --security-opt no-new-privileges busybox grep -E 'CapEff|NoNew|Seccomp:' /proc/1/status
docker run --rm --ulimit nofile=100:200 --sysctl net.ipv4.ip_default_ttl=9 busybox sh -c 'ulimit -n; ulimit -Hn; sysctl net.ipv4.ip_default_ttl'
docker run --rm --init busybox sh -c 'cat /proc/1/comm; exit 4'; echo "exit $?"
docker run --rm -m 32m --cpus 0.5 --pids-limit 9 busybox sh -c \
    'cd /sys/fs/cgroup; cat memory.max cpu.max pids.max memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us pids/pids.max 2>/dev/null'
docker run --name oom -m 16m --memory-swap 16m busybox tail /dev/zero; docker inspect -f '{{.State.OOMKilled}} {{.State.ExitCode}}' oom
docker rm oom

docker run --rm -m 16m --memory-swap 16m busybox sh -c 'tail /dev/zero; echo "only the child was killed: $?"' 2>/dev/null
docker run --rm -w /tmp/ -e HOME= -e HOSTNAME busybox env | sort
docker run --name tagged -l a=1,2 -e B=2 --log-opt labels=a --log-opt env-regex=^B busybox echo line; docker logs --details tagged
docker rm tagged

section "run: isolation"
docker run -d --name donor --ipc shareable busybox sh -c 'echo shared > /dev/shm/file; sleep 99' >/dev/null
until_output shared docker run --rm --ipc container:donor busybox cat /dev/shm/file
[ "$(docker run --rm --ipc container:donor busybox readlink /proc/1/ns/ipc)" = "$(docker exec donor readlink /proc/1/ns/ipc)" ]; echo "same IPC: $?"
docker rm -f donor
docker run --rm --ipc none busybox grep -c /dev/shm /proc/mounts
for mode in host private; do
    [ "$(docker run --rm --cgroupns $mode busybox readlink /proc/1/ns/cgroup)" = "$(readlink /proc/self/ns/cgroup)" ]; echo "$mode: $?"
done
# 1:11 is /dev/kmsg. It is only opened.
for rule in 'c 1:10 rw' 'c 1:* rw'; do docker run --rm --device-cgroup-rule "$rule" busybox sh -c 'mknod /k c 1 11 && : > /k && echo opened'; done
echo '{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
    {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "excludes": {"caps": ["CAP_SYS_NICE"]}},
    {"name": "sethostname", "action": "SCMP_ACT_ERRNO"}]}' > profile.json
for option in --cap-add=CHOWN --cap-add=SYS_NICE --privileged; do
    docker run --rm --security-opt seccomp=profile.json $option busybox sh -c 'mkdir /made; hostname box; ls -d /made' 2>&1 | sort
done
docker run --rm --security-opt systempaths=unconfined busybox grep -c ' /proc/' /proc/mounts
docker run --rm --mount type=bind,src=/dev,dst=/all --mount type=bind,src=/dev,dst=/top,bind-recursive=disabled busybox ls /all/pts/ptmx /top/pts

section "a running container's cgroup"
docker run -d --name box --pids-limit 20 busybox sleep 999 >/dev/null
docker pause box; docker unpause box; docker update --memory 64m --memory-swap 64m --cpus 0.25 box
docker exec box sh -c 'cd /sys/fs/cgroup; cat memory.max cpu.max memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us 2>/dev/null'
docker stats --no-stream --format '{{.PIDs}} {{.MemUsage}}' box | awk '{print $1, $NF}'
docker info --format '{{.CgroupVersion}} {{.MemoryLimit}} {{.SwapLimit}} {{.CPUCfsQuota}} {{.CPUSet}} {{.PidsLimit}}'
docker rm -f box
