services:
  web:
    image: web:1
    command: sh -c 'echo $$(hostname) $$HOME $$$$'
    environment: {DEBUG: "yes", MODE: "0755", EMPTY: ""}
    labels: {tier: front, route: "Host(`shop`)"}
    ports: ["80:8080", "127.0.0.1:9090:9090", "5000/udp"]
    networks: {front: {aliases: [www]}, back: }
    depends_on:
      migrate: {condition: service_completed_successfully}
    volumes: ["/srv/static:/static:ro"]
    configs: [{source: settings, target: /etc/web.conf}]
    tmpfs: /tmp:size=64m
    extra_hosts: ["host.docker.internal:host-gateway"]
    user: "1000:100"
    cap_drop: [ALL]
    stop_signal: QUIT
    deploy:
      replicas: 2
      resources: {limits: {cpus: "0.5", memory: 256m}, reservations: {memory: 64m}}
  migrate:
    image: web:1
    entrypoint: [/migrate]
    networks: [back]
    depends_on:
      DB: {condition: service_healthy}
  DB:
    image: postgres:17
    networks: [back]
    volumes: ["db_data:/var/lib/postgresql/data"]
    secrets: [{source: password, mode: 0400}]
    stop_grace_period: 1m
    healthcheck: {test: pg_isready, interval: 10s, start_period: 30s}
networks:
  front:
  back: {internal: true}
volumes:
  db_data:
secrets:
  password: {environment: SET}
configs:
  settings:
    content: |
      workers = 2
