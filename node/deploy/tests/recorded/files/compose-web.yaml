# A web application with its database and its cache.
name: shop

x-defaults: &defaults
  restart: unless-stopped
  security_opt: ["no-new-privileges:true"]

services:
  db:
    <<: *defaults
    image: postgres:16-alpine
    environment:
      POSTGRES_USER: shop
      POSTGRES_DB: shop
      POSTGRES_PASSWORD: example
    volumes:
      - db-data:/var/lib/postgresql/data
    shm_size: 128mb
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -U $$POSTGRES_USER"]
      interval: 1s
      timeout: 5s
      retries: 5
      start_period: 10s
    deploy:
      resources:
        limits: {memory: 256M}

  cache:
    <<: *defaults
    image: redis:7-alpine
    command: redis-server --save "" --appendonly no
    read_only: true
    tmpfs: [/data]
    cap_drop: [ALL]
    cap_add: [SETUID, SETGID]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 1s

  migrate:
    image: ghcr.io/example/shop:1.4
    command: [migrate]
    environment: &app
      DATABASE_URL: postgres://shop:example@db:5432/shop
      REDIS_URL: redis://cache:6379/0
    depends_on:
      db: {condition: service_healthy}

  web:
    <<: *defaults
    image: ghcr.io/example/shop:1.4
    command: [serve]
    environment:
      <<: *app
      TZ: ${TZ:-Europe/Berlin}
    ports:
      - "127.0.0.1:${HTTP_PORT:-8080}:8000"
    depends_on:
      migrate: {condition: service_completed_successfully}
      cache: {condition: service_healthy}
    healthcheck:
      test: curl -fsS http://localhost:8000/ || exit 1
      interval: 1s
      start_period: 20s
    stop_grace_period: 20s
    init: true
    labels:
      - traefik.enable=true
      - traefik.http.routers.shop.rule=Host(`shop.lan`)

volumes:
  db-data:
