# WordPress with MariaDB, and php-fpm behind nginx.
services:
  db:
    build: {target: db}
    container_name: wordpress.db
    command: [--max-connections, "${CONNECTIONS:-50}"]
    restart: unless-stopped
    ulimits: {nofile: {soft: 20000, hard: 20000}}
    sysctls: {net.core.somaxconn: 1024}
    environment: {PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    healthcheck: {test: [CMD, mariadb-admin, ping], interval: 2s, retries: 60}
    volumes: ["db_data:/var/lib/mysql"]
    networks: [back]
  php:
    build: {target: php, args: [RELEASE]}
    restart: unless-stopped
    environment: {DB_HOST: wordpress.db}
    secrets: [password]
    depends_on: {db: {condition: service_healthy}}
    networks: [front, back]
  web:
    build: {target: web}
    restart: unless-stopped
    ports: ["8000:80"]
    tmpfs: [/var/lib/nginx]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    volumes_from: ["php:ro"]
    networks: [front]
networks: {front: , back: {internal: true}}
volumes: {db_data: }
secrets: {password: {environment: PASSWORD}}
