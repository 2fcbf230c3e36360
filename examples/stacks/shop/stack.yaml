# A web application with a database: nginx in front of gunicorn, a migration before each release, a queue worker, and backups.
x-app: &app
  image: shop:1
  environment:
    VERSION: "1"
    PGHOST: db
    PGUSER: shop
    PGDATABASE: shop
  secrets: [db_password]

services:
  proxy:
    image: nginx:1
    configs:
      - {source: nginx, target: /etc/nginx/conf.d/default.conf}
    depends_on: [web]
    x-stackd:
      route: {host: shop.test, port: 80, tls: off}

  web:
    <<: *app
    command: [gunicorn, --bind, "0.0.0.0:8000", --threads, "4", "shop:application"]
    depends_on:
      migrate: {condition: service_completed_successfully}
    healthcheck:
      test: [CMD, python3, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/up')"]
      interval: 5s
      start_period: 2m
    deploy:
      replicas: 2

  worker:
    <<: *app
    command: [python3, shop.py, work]
    init: true
    depends_on:
      migrate: {condition: service_completed_successfully}

  migrate:
    <<: *app
    command: [python3, shop.py, migrate]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      mode: replicated-job
      restart_policy: {condition: on-failure, max_attempts: 1, delay: 2s}

  report:
    <<: *app
    command: [python3, shop.py, report]
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy: {mode: replicated-job}
    x-stackd:
      run: {schedule: "30 2 * * *", timeout: 10m}

  queue:
    image: redis:7
    command: [redis-server, --save, "", --protected-mode, "no"]

  db:
    image: postgres:15
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: [pgdata:/var/lib/postgresql/data]
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, shop]
      interval: 5s
      start_period: 2m
    x-stackd:
      backup:
        schedule: "0 3 * * *"
        keep: {daily: 7, weekly: 4}
      volumes: {when_missing: restore}  # a rebuilt cluster gets the last backup before the database starts

volumes:
  pgdata: {}

configs:
  nginx: {file: ./nginx.conf}

secrets:
  db_password: {file: ./password.txt}  # in a real repository, encrypt it with `stackd secret encrypt`
