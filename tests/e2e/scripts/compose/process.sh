key image command entrypoint working_dir
up 'a: {image: busybox, entrypoint: [sh, -c], command: ["pwd >/out; trap exit TERM; sleep 900 & wait"], working_dir: /new/dir}'
until_output /new/dir inside a 'cat /out'

key environment env_file
printf 'FROM_FILE="a b"\nBOTH=file\n' >vars
one 'env_file: vars, environment: {BOTH: key, EMPTY: "", DOLLAR: "$$(x) $$$$"}'
inside a 'env | grep -v ^HOSTNAME= | sort'

key user group_add
image 'RUN echo app:x:1234:1235::/home/app:/bin/sh >>/etc/passwd; printf "staff:x:50:\nextra:x:77:app\n" >>/etc/group'
up 'a: {<<: *idle, image: "localhost/users", build: ., user: app, group_add: [staff, 9]}, b: {<<: *idle, user: "5:6"}'
for service in a b; do inside $service 'id -u; id -g; id -G | tr " " "\n" | sort -un | xargs; echo $HOME'; done

key cap_add cap_drop privileged security_opt userns_mode
up 'a: {<<: *idle, cap_add: [NET_ADMIN], cap_drop: [chown], userns_mode: host}, b: {<<: *idle, privileged: true},
    c: {<<: *idle, security_opt: ["no-new-privileges:true", "seccomp:unconfined"]}'
for service in a b c; do inside $service 'grep -E "^(CapEff|NoNewPrivs|Seccomp):" /proc/1/status'; done

key read_only tmpfs shm_size
one 'read_only: true, tmpfs: ["/run:mode=700,uid=5,size=1m", "/exec:exec"], shm_size: 128m'
inside a 'touch /x; stat -c "%a %u" /run; df -k /run /dev/shm | cut -c 21-31; grep -E " /(run|exec) " /proc/mounts | grep -c noexec'

key init pid ipc uts cgroup
up 'a: {<<: *idle, init: true}, b: {<<: *idle, pid: host, ipc: host, uts: host, cgroup: host}'
inside a 'grep -cx sh /proc/1/comm'
for kind in pid ipc uts cgroup; do
    [ "$(inside b "readlink /proc/self/ns/$kind")" = "$(readlink "/proc/self/ns/$kind")" ] && echo "shares $kind"
done

key tty stdin_open
one 'tty: true, stdin_open: true'
inside a 'readlink /proc/1/fd/1 | cut -c -9'

key ulimits oom_score_adj sysctls
one 'ulimits: {nofile: {soft: 1000, hard: 2000}, core: 0, nproc: 500}, oom_score_adj: 300,
     sysctls: [net.core.somaxconn=1234, net.ipv4.conf.all.src_valid_mark=1, kernel.msgmax=9000]'
inside a 'grep -E "open files|core|processes" /proc/1/limits; cat /proc/1/oom_score_adj'
inside a 'sysctl net.core.somaxconn net.ipv4.conf.all.src_valid_mark kernel.msgmax'

key mem_limit mem_reservation cpus pids_limit cpuset cpu_shares
one 'mem_limit: 64m, mem_reservation: 32m, cpus: 0.5, pids_limit: 50, cpuset: "0", cpu_shares: 512'
cgroup memory.max memory/memory.limit_in_bytes
cgroup cpu.max cpu/cpu.cfs_quota_us
cgroup pids.max pids/pids.max
cgroup cpu/cpu.shares
inside a nproc

key cpu_quota cpu_period
one 'cpu_quota: 25000, cpu_period: 100000'
cgroup cpu.max cpu/cpu.cfs_quota_us

key devices device_cgroup_rules
up 'a: {<<: *idle, devices: ["/dev/net:/dev/net", "/dev/full:/dev/other:r"]},
    b: {<<: *idle, device_cgroup_rules: ["c 10:237 rwm"]}, c: {<<: *idle}'
inside a 'stat -c "%t %T" /dev/other; true </dev/net/tun && echo opened'
for service in b c; do inside $service 'mknod /dev/loops c 10 237; (true </dev/loops) 2>/dev/null && echo opened || echo denied'; done

key platform runtime pull_policy
one 'platform: "${UNSET:-}", runtime: runc, pull_policy: never'
inside a 'uname -m'

key build extends profiles labels label_file annotations attach
image 'ARG WORD
RUN echo $WORD >/word'
echo 'from.file=1' >labels
up 'base: {<<: *idle, profiles: [other], environment: {A: 1}, labels: {key: value}, label_file: labels, annotations: {a: b}},
    a: {extends: base, profiles: !reset [], image: localhost/word, build: {args: {WORD: built}}, attach: false}'
inside a 'cat /word; echo $A'
c ps --services
