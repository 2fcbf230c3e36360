# yaml-language-server: $schema=../../../schemas/stack.schema.json
#
# A web server that reads its program and settings from configs and a password from a secret, with a health check.
name: web

x-stackd:
  executor: auto  # with Docker, run the image; without, run the command on the host's filesystem

services:
  server:
    image: python:3-alpine
    command: python3 /srv/server.py
    ports:
      - "8081:80"
    configs:
      - source: program
        target: /srv/server.py
      - source: settings
        target: /srv/settings.ini
    secrets:
      - source: password
        mode: 0400
    healthcheck:
      test: ["CMD", "python3", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1/health', timeout=2)"]
      interval: 2s
      timeout: 3s
      retries: 3
    stop_grace_period: 5s
    deploy:
      resources:
        limits:
          memory: 128M
      restart_policy:
        delay: 1s

configs:
  program:
    file: ./server.py
  settings:
    file: ./settings.ini

secrets:
  password:
    file: ./password.txt
