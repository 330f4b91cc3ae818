key networks container_name hostname domainname links expose
up 'app: {<<: *idle, deploy: *first, expose: [80], networks: {default: {aliases: [api.shop.test, Upper_Case]}}},
    mail: {<<: *idle, deploy: *second, hostname: mail.shop.test, links: ["named:linked"]},
    named: {<<: *idle, container_name: my.named, hostname: host, domainname: example.test},
    hidden: {<<: *idle, networks: [back]}' 'networks: {back: {internal: true}}'
for name in app app. api.shop.test upper_case "$PROJECT-app-1" "app.${PROJECT}_default" my.named host linked \
    "$(inside app hostname)"; do
    reach mail "$name" | sed "s/^.* responds/responds/"
done
reach app mail.shop.test
inside mail 'grep -v "^#" /etc/resolv.conf | grep -E "nameserver|ndots" | grep -oE "127.0.0.11|ndots:."'
inside mail 'nslookup -type=a app. 127.0.0.11 | grep -c ^Name; nslookup -type=a hidden. 127.0.0.11 | grep -c ^Name'
inside mail "nslookup -type=ptr $(inside app 'hostname -i') | grep -o 'name = .*' | sed 's/\.\$//'"
for service in mail named; do inside $service 'hostname; hostname -f; cat /proc/sys/kernel/domainname'; done
reach mail "$(inside hidden 'hostname -i')" | sed 's/^[0-9.]*//'

key scale deploy
up 'a: {<<: *idle}, b: {<<: *idle, scale: 2}, c: {<<: *idle, deploy: {replicas: 2}}'
for service in b c; do
    inside a "for n in 1 2; do wget -qO- http://$PROJECT-$service-\$n/hostname; done | sort -u | wc -l"
done

key ports
one 'ports: ["8401:80", "127.0.0.1:8402:80", "8403-8404:80-81"]'
for port in 8401 8402 8403; do
    echo "$port $(curl -so /dev/null -m 3 -w '%{http_code}' "http://127.0.0.1:$port/passwd")" \
        "$(outside curl -so /dev/null -m 3 -w '%{http_code}' "http://$ADDRESS:$port/passwd")"
done

key dns dns_opt dns_search extra_hosts
up 'server: {<<: *idle, deploy: *second, networks: {default: {ipv4_address: 172.29.7.53}},
        command: [sh, -c, "trap exit TERM; httpd -p 80 -h /etc; while :; do nc -l -p 53 >>/queries; done & wait"]},
    a: {<<: *idle, deploy: *first, dns: 172.29.7.53, dns_opt: [timeout:1], dns_search: [corp.test], extra_hosts: {box: 192.0.2.7}}' \
    'networks: {default: {ipam: {config: [{subnet: 172.29.7.0/24}]}}}'
reported "172.29.7.53 leads to the service"
inside a 'grep -E "^(search|options)" /etc/resolv.conf | tr " " "\n" | sort; grep box /etc/hosts'
reach a 172.29.7.53
reach server 172.29.7.53
inside a 'nslookup -type=a server. | grep "^Address.*172"'
# A query over TCP for `elsewhere`.
inside a 'printf "\0\33\0\1\1\0\0\1\0\0\0\0\0\0\11elsewhere\0\0\1\0\1" | timeout 3 nc 127.0.0.11 53 >/dev/null' 2>/dev/null
until_output 1 inside server 'grep -c elsewhere /queries'

key network_mode
services='vpn: {<<: *idle, hostname: tunnel, environment: {V: "${V:-1}"}, ports: ["8405:81"]},
    app: {image: busybox, network_mode: "service:vpn", command: [sh, -c, "trap exit TERM; httpd -p 81 -h /etc; sleep 900 & wait"]},
    client: {<<: *idle}, alone: {<<: *idle, network_mode: none},
    host: {image: busybox, network_mode: host, init: true, command: sleep 900, deploy: *first}'
for V in 1 2; do
    export V
    up "$services"
    [ "$(inside app 'readlink /proc/self/ns/net')" = "$(inside vpn 'readlink /proc/self/ns/net')" ] && echo shared
    reach app 127.0.0.1:80
    reach app client
    until_output "vpn:81 responds" reach client vpn:81
    outside curl -so /dev/null -m 3 -w '%{http_code}\n' "http://$ADDRESS:8405/passwd"
done
inside app hostname
reach alone "$(inside client 'hostname -i')" | sed 's/^[0-9.]*//'
[ "$(inside host 'readlink /proc/self/ns/net')" = "$(readlink /proc/self/ns/net)" ] && echo "on the host"

key networks external_links
up 'proxy: {<<: *idle, deploy: *first, networks: [default, edge]}, private: {<<: *idle, networks: [other]}' \
    'networks: {edge: {name: edge}, other: }'
owner=$PROJECT
mkdir second && cd second && PROJECT=joined
up 'web: {<<: *idle, deploy: *second, networks: [edge]}, admin: {<<: *idle, networks: [main], external_links: [proxy]}' \
    "networks: {edge: {external: true}, main: {external: true, name: ${owner}_default}}"
reported "external_links is ignored"
for service in web admin; do
    until_output "proxy responds" reach $service proxy
    reach $service private
    (cd .. && PROJECT=$owner && reach proxy $service && reach private $service)
done
reach web admin
c down >/dev/null 2>&1
cd .. && PROJECT=$owner
