x-stackd:
  executor: auto  # with Docker, run the image; without, run the command on the host

services:
  web:
    image: python:3-alpine
    environment:
      GREETING: Hello from stackd
      PORT: "{{.Task.Port}}"
    ports: ["8080:80"]
    deploy:
      replicas: 2
      update_config: {order: start-first}
      rollback_config: {order: start-first}
    healthcheck:
      test: [CMD, python3, -Sc, "import os, socket; socket.create_connection(('127.0.0.1', os.environ['PORT']))"]
      start_period: 2m
    command:
      - python3
      - -c
      - |
        import http.server, os, signal, socketserver, sys

        greeting = os.environ["GREETING"]

        class Page(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(200)
                self.send_header("Content-Type", "text/plain; charset=utf-8")
                self.end_headers()
                self.wfile.write(f"{greeting}\n".encode())

        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        socketserver.ThreadingTCPServer.allow_reuse_address = True
        socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Page).serve_forever()

  worker:
    image: python:3-alpine
    environment:
      QUEUE: orders
    command:
      - sh
      - -c
      - |
        [ -n "$$QUEUE" ] || { echo "fatal: QUEUE is not set"; exit 1; }
        trap exit TERM
        echo "waiting for $$QUEUE"
        while sleep 1; do :; done
