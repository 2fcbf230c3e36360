# yaml-language-server: $schema=../../../schemas/stack.schema.json
#
# Three healthy tasks, and an update that fails and is rolled back. See README.md.
name: broken

x-stackd:
  executor: auto  # with Docker, run the image; without, run the command on the host's filesystem

services:
  web:
    image: python:3-alpine
    environment:
      RELEASE: good
    command:
      - python3
      - -u
      - -c
      - |
        import os, signal, sys, time
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        print("release", os.environ["RELEASE"])
        if os.environ["RELEASE"] != "good":
            time.sleep(1)
            sys.exit("this release does not work")
        while True:
            time.sleep(60)
    deploy:
      replicas: 3
      restart_policy:
        delay: 1s
      update_config:
        parallelism: 1
        delay: 10s  # at least as long as monitor, so that a failure stops the update before the next task
        monitor: 10s
      rollback_config:
        parallelism: 0
        monitor: 1s
