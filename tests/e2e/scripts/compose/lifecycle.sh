rows() { wc -l <"out/$1"; }
states() { c ps -a --format json | grep -o '"State": *"[a-z]*"' | sort | uniq -c; }
once() { echo "$1: {image: busybox, volumes: ['./out:/out'], command: [sh, -c, 'echo row >>/out/$1; exit $2'], $3}"; }

key restart
file "$(once unset 0 'tty: false'), $(once never 0 'restart: "no"'), $(once success 0 'restart: on-failure'),
    $(once limited 1 'restart: "on-failure:1"'), $(once always 0 'restart: always')"
c up -d >up.log 2>&1 || cat up.log
until_output 2 rows limited
until [ "$(rows always)" -ge 3 ]; do sleep 0.5; done
for service in unset never success limited; do echo "$service $(rows $service)"; done
c up -d unset >up.log 2>&1 || cat up.log
until_output 2 rows unset

key depends_on healthcheck
up 'db: {image: busybox, init: true, volumes: ["./out:/out"], command: [sh, -c, "sleep 2; echo db >>/out/order; touch /ready; sleep 900"],
        healthcheck: {test: test -e /ready, interval: 1s, retries: 30}},
    migrate: {image: busybox, volumes: ["./out:/out"], command: [sh, -c, "sleep 1; echo migrate >>/out/order"],
        depends_on: {db: {condition: service_healthy}}},
    a: {<<: *idle, volumes: ["./out:/out:ro"], depends_on: {migrate: {condition: service_completed_successfully}}}'
inside a 'cat /out/order'
states

key stop_signal stop_grace_period post_start pre_stop
up 'a: {image: busybox, volumes: ["./out:/out"], stop_signal: SIGUSR1, stop_grace_period: 20s,
    command: [sh, -c, "trap \"sleep 2; echo signal >>/out/log; exit\" USR1; sleep 900 & wait"],
    post_start: [{command: [sh, -c, "echo started >>/out/log"]}], pre_stop: [{command: [sh, -c, "echo stopping >>/out/log"]}]}'
# With only -p, Docker Compose does not read the file, and so skips its hooks.
c -f compose.yaml down >/dev/null 2>&1
cat out/log

ignored blkio_config '{weight: 300}'
ignored cgroup_parent other
ignored cpu_count 1
ignored cpu_percent 50
ignored cpu_rt_period 1000
ignored cpu_rt_runtime 500
ignored develop '{watch: [{path: ., action: rebuild}]}'
ignored isolation default
ignored logging '{driver: none}'
ignored mac_address '"02:42:ac:11:00:07"'
ignored mem_swappiness 10
ignored memswap_limit 1g
ignored oom_kill_disable true
ignored pull_refresh_after 1h
ignored storage_opt '{size: 1G}'

refused credential_spec '{file: spec.json}'
refused gpus all
refused models '[model]'
refused provider '{type: other}'
refused use_api_socket true
