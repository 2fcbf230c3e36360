"""Git servers for tests, on a separate test host: SSH with a key, and HTTPS with a token and a private CA.

Run as a script, this module is the HTTPS server. Its arguments are PORT FOLDER CERTIFICATE KEY TOKEN.
"""

from __future__ import annotations

import base64
import contextlib
import os
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

SSH_PORT, HTTPS_PORT = 2222, 8443


class GitOverHttp(BaseHTTPRequestHandler):
    """Request handler that serves `git http-backend` with Basic authentication."""

    folder = token = ""

    def do_GET(self) -> None:
        wanted = base64.b64encode(f"deploy:{self.token}".encode()).decode()
        if self.headers.get("Authorization") != f"Basic {wanted}":
            self.send_response(401)
            self.send_header("WWW-Authenticate", 'Basic realm="git"')
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        path, _, query = self.path.partition("?")
        request_body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        done = subprocess.run(
            ["git", "http-backend"],
            input=request_body,
            stdout=subprocess.PIPE,
            check=True,
            env={
                "PATH": os.environ["PATH"],
                "GIT_PROJECT_ROOT": self.folder,
                "GIT_HTTP_EXPORT_ALL": "1",
                "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
                "GIT_CONFIG_COUNT": "1",
                "GIT_CONFIG_KEY_0": "safe.directory",
                "GIT_CONFIG_VALUE_0": "*",
                "REQUEST_METHOD": self.command,
                "PATH_INFO": path,
                "QUERY_STRING": query,
                "CONTENT_TYPE": self.headers.get("Content-Type", ""),
                "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
                "CONTENT_LENGTH": str(len(request_body)),
            },
        )
        head, _, body = done.stdout.partition(b"\r\n\r\n")
        fields = dict(line.split(": ", 1) for line in head.decode().split("\r\n"))
        self.send_response(int(fields.pop("Status", "200 OK").split()[0]))
        for name, value in (fields | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_arguments: object) -> None:
        pass


def serve_https(port: int, folder: str, certificate: str, key: str, token: str) -> None:
    GitOverHttp.folder, GitOverHttp.token = folder, token
    server = ThreadingHTTPServer(("0.0.0.0", port), GitOverHttp)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


@contextlib.contextmanager
def https_server(
    enter: Sequence[str], folder: Path, pair: tuple[Path, Path], token: str, port: int = HTTPS_PORT
) -> Iterator[None]:
    """Serve the repositories in `folder` over HTTPS. `enter` is the command prefix that enters the test host."""
    command = [sys.executable, __file__, str(port), str(folder), *map(str, pair), token]
    with _running([*enter, *command], [*enter, "ss", "-Hltn"], port):
        yield


def configure_sshd(home: Path) -> None:
    """Write `home/sshd_config`, which accepts the key `home/deploy`, and the host key for 10.213.0.x to `home/known_hosts`."""
    for name in ("host", "deploy", "stranger"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / name], check=True)
    kind, key = (home / "host.pub").read_text().split()[:2]
    (home / "known_hosts").write_text(f"[10.213.0.*]:{SSH_PORT} {kind} {key}\n")
    (home / "sshd_config").write_text(
        f"Port {SSH_PORT}\nHostKey {home}/host\nAuthorizedKeysFile {home}/deploy.pub\nStrictModes no\nUsePAM no\n"
        "PidFile none\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nPermitRootLogin prohibit-password\n"
        "Subsystem sftp internal-sftp\n"
    )


@contextlib.contextmanager
def ssh_server(enter: Sequence[str], home: Path) -> Iterator[None]:
    """Run an sshd with the files of `configure_sshd`."""
    configure_sshd(home)
    Path("/run/sshd").mkdir(exist_ok=True)
    with _running([*enter, "/usr/sbin/sshd", "-D", "-f", str(home / "sshd_config")], [*enter, "ss", "-Hltn"], SSH_PORT):
        yield


@contextlib.contextmanager
def _running(command: Sequence[str], listening: Sequence[str], port: int) -> Iterator[None]:
    process = subprocess.Popen(command)
    try:
        deadline = time.monotonic() + 30
        while f":{port} " not in subprocess.run(listening, capture_output=True, text=True, check=True).stdout:
            assert process.poll() is None, f"{command[0]} exited"
            assert time.monotonic() < deadline, "the server did not start listening"
            time.sleep(0.05)
        yield
    finally:
        process.terminate()
        process.wait()


if __name__ == "__main__":
    serve_https(int(sys.argv[1]), *sys.argv[2:])
