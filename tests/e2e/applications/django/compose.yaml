# Django with PostgreSQL, a Celery worker and uploads.
x-django: &django
  build: .
  restart: unless-stopped
  env_file: .env
  environment:
    DATABASE_PASSWORD: ${DATABASE_PASSWORD:?}
    BROKER_URL: redis://:${REDIS_PASSWORD:?}@redis
  depends_on: {db: {condition: service_healthy}, redis: {condition: service_started}}

services:
  web:
    <<: *django
    ports: ["8000:8000"]
    volumes: ["uploads:/uploads"]
    x-corten-release: django-admin migrate
  worker:
    <<: *django
    command: celery -A notes.tasks worker --concurrency 1
  db:
    image: localhost/postgres:15
    restart: unless-stopped
    user: "999"
    environment: {POSTGRES_PASSWORD: "${DATABASE_PASSWORD:?}", PGDATA: /data/db, PGHOST: /tmp}
    healthcheck: {test: /usr/lib/postgresql/15/bin/pg_isready, interval: 2s, retries: 60}
    volumes: ["db:/data"]
  redis:
    image: localhost/redis:7
    restart: unless-stopped
    command: redis-server --save "" --requirepass ${REDIS_PASSWORD:?}
    expose: [6379]

volumes: {db: , uploads: }
