# Django behind its own nginx, with a Celery worker, Redis, PostgreSQL and uploaded files.
x-app: &app
  build: .
  image: documents:${TAG:-latest}
  environment:
    DATABASE_PASSWORD: ${POSTGRES_PASSWORD:?}
    SECRET_KEY: ${SECRET_KEY:?}
    DOMAIN: ${DOMAIN:?}

services:
  proxy:
    image: nginx:1
    configs:
      - {source: nginx, target: /etc/nginx/conf.d/default.conf}
    depends_on: [web]
    x-stackd:
      route: ${DOMAIN:?}:80

  web:
    <<: *app
    # With --preload, gunicorn listens only after the application has loaded, so code that can't load gets no request.
    command: gunicorn --preload --bind 0.0.0.0:8000 --threads 4 documents.wsgi
    volumes: [uploads:/app/media]
    depends_on:
      migrate: {condition: service_completed_successfully}
      queue: {condition: service_started}
    x-stackd:
      volumes: {shared: [/app/media]}

  worker:
    <<: *app
    command: python3 -m celery --app documents.worker worker --concurrency 1
    # The jobs of a killed worker wait in Redis for an hour. As process 1, Celery would miss a stop signal while it loads.
    init: true
    stop_grace_period: 1m
    volumes: [uploads:/app/media:ro]
    depends_on:
      migrate: {condition: service_completed_successfully}
      queue: {condition: service_started}

  migrate:
    <<: *app
    command: python3 -m django migrate --settings documents.settings
    depends_on:
      db: {condition: service_healthy}
    deploy:
      mode: replicated-job
      restart_policy: {condition: none}

  queue:
    image: redis:7

  db:
    image: postgres:15
    environment:
      POSTGRES_USER: documents
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
    volumes: [pgdata:/var/lib/postgresql/data]
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, documents]
      interval: 5s
      start_period: 2m

volumes:
  pgdata: {}
  uploads: {}

configs:
  nginx: {file: ./nginx.conf}
