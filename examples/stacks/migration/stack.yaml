# yaml-language-server: $schema=../../../schemas/stack.schema.json
#
# Each release migrates its data first. If that fails, the previous release keeps running. See README.md.
name: notes

x-release: &release
  RELEASE: "1"

x-stackd:
  executor: auto  # with Docker, run the image; without, run the command on the host's filesystem

services:
  migrate:
    image: python:3-alpine
    environment: *release
    command:
      - python3
      - -u
      - -c
      - |
        import os, sys, time
        print("migrating to release", os.environ["RELEASE"])
        time.sleep(2)
        if not os.environ["RELEASE"].isdecimal():
            sys.exit("there is no such release")
    deploy:
      mode: replicated-job
      restart_policy:
        condition: none

  web:
    image: python:3-alpine
    environment: *release
    command:
      - python3
      - -u
      - -c
      - |
        import os, signal, sys, time
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        print("release", os.environ["RELEASE"])
        while True:
            time.sleep(60)
    depends_on:
      migrate:
        condition: service_completed_successfully
    deploy:
      replicas: 2
      update_config:
        monitor: 1s
