# yaml-language-server: $schema=../../../schemas/stack.schema.json
#
# Four workers that crash occasionally and are restarted. An update replaces them two at a time.
name: work

x-stackd:
  executor: auto  # with Docker, run the image; without, run the command on the host's filesystem

services:
  worker:
    image: python:3-alpine
    environment:
      MESSAGE: working
    command:
      - python3
      - -u
      - -c
      - |
        import os, random, signal, sys, time
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        for job in range(1, random.randint(5, 40)):
            print(os.environ["MESSAGE"], "on job", job)
            time.sleep(1)
        sys.exit("this worker has had enough")
    deploy:
      replicas: 4
      restart_policy:
        condition: on-failure
        delay: 2s
      update_config:
        parallelism: 2
        delay: 1s
        monitor: 2s
        failure_action: continue
