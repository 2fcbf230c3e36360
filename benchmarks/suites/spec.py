"""Benchmark of stack file validation: `make bench NAME=spec`. Prints one JSON object per figure, and needs no daemon.

The loader runs in this process, as it does in a daemon that syncs a source. `validate_200_stacks_s` times the whole command on
a directory, including interpreter startup, as in a CI job.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.support.figures import figure
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext

SERVICES = 2000
STACKS = 200
REPEATS = 30

_SERVICE = """\
  {name}:
    image: registry.example.com/team/{name}:1.4
    environment:
      LEVEL: info
      WORKERS: "4"
    deploy:
      replicas: 2
"""

_DETAILS = """\
  {name}:
    image: registry.example.com/team/{name}:${{TAG:-1.4}}
    command: serve --name "{name}" --workers 4
    environment:
      LEVEL: info
      DATABASE: postgres://db.example.com/{name}
    volumes:
      - data:/var/lib/{name}
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost/"]
      interval: 10s
    deploy:
      replicas: 2
      update_config: {{parallelism: 1, delay: 5s, failure_action: rollback}}
      restart_policy: {{condition: on-failure, max_attempts: 3}}
      resources:
        limits: {{cpus: "0.5", memory: 256M}}
      placement:
        constraints: [node.role == worker, node.labels.disk == ssd]
    labels:
      team: {name}
"""


def a_large_file() -> str:
    return "services:\n" + "".join(_SERVICE.format(name=f"service-{number}") for number in range(SERVICES))


def a_typical_file() -> str:
    """Return a typical stack file: about 5 KB, with the most common keys."""
    return "services:\n" + "".join(_DETAILS.format(name=f"web{number}") for number in range(7)) + "volumes:\n  data: {}\n"


def load(text: str) -> None:
    load_stack(text.encode(), LoadContext("stack.yaml", "bench", DictFiles({}), {}))


def time_validate_command() -> float:
    with tempfile.TemporaryDirectory() as folder:
        for number in range(STACKS):
            path = Path(folder, f"stack-{number}", "stack.yaml")
            path.parent.mkdir()
            path.write_text(a_typical_file())
        start = time.perf_counter()
        command = [sys.executable, "-m", "stackd.cli", "validate", "-f", folder]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        seconds = time.perf_counter() - start
    if result.returncode:
        raise SystemExit(result.stdout + result.stderr)
    return seconds


def main(arguments: Sequence[str] = ()) -> int:
    large, typical = a_large_file(), a_typical_file()
    load(typical)  # warm up imports and caches
    cpu = []
    for _ in range(3):
        start = time.process_time()
        load(large)
        cpu.append(time.process_time() - start)
    figure("validate_2000_services_cpu_s", min(cpu), "s", kib=len(large) / 1024)
    milliseconds = []
    for _ in range(REPEATS):
        start = time.perf_counter()
        load(typical)
        milliseconds.append((time.perf_counter() - start) * 1000)
    figure("validate_5kb_ms", statistics.median(milliseconds), "ms", bytes=len(typical))
    figure("validate_200_stacks_s", min(time_validate_command() for _ in range(3)), "s")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
