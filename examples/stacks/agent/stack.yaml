# yaml-language-server: $schema=../../../schemas/stack.schema.json
#
# A global service, which runs one task on every node. Typical for log shippers and monitoring agents.
name: agent

x-stackd:
  executor: auto  # with Docker, run the image; without, run the command on the host's filesystem

services:
  probe:
    image: python:3-alpine
    command:
      - python3
      - -u
      - -c
      - |
        import os, signal, sys, time
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        while True:
            print("load of %.2f, %.2f, %.2f" % os.getloadavg())
            time.sleep(5)
    labels:
      org.example.role: probe
    deploy:
      mode: global
      placement:
        constraints:
          - node.platform.os == linux
