# yaml-language-server: $schema=../../../schemas/stack.schema.json
#
# A web server on port 8080. It only needs Python, so it runs in a container or as a host process.
# Change GREETING, save the file, and reload http://127.0.0.1:8080/.
name: hello

x-stackd:
  executor: auto  # with Docker, run the image; without, run the command on the host's filesystem

services:
  web:
    image: python:3-alpine
    environment:
      GREETING: Hello from stackd
    command:
      - python3
      - -c
      - |
        import os, signal, sys
        from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

        class Hello(BaseHTTPRequestHandler):
            def do_GET(self):
                body = (os.environ["GREETING"] + "\n").encode()
                self.send_response(200)
                self.send_header("Content-Type", "text/plain; charset=utf-8")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        ThreadingHTTPServer(("", 8080), Hello).serve_forever()
    ports:
      - "8080:8080"
