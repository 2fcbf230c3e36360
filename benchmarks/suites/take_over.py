"""Benchmark of migration from Swarm or Compose: `make bench NAME=take-over`. It has three parts.

*Import*: the Docker CLI deploys each stack file of a corpus on a private swarm. The stack is imported, removed and redeployed
from the imported files. The swarm must then have the same services, networks and configs as before.

*In place*: stackd takes over a web server from Compose and releases it again, under load. This is repeated with a changed stack
file, so that the container is replaced and later restored.

*Hosts*: see `benchmarks/support/swarm_migration.py`.

    make bench NAME=take-over ARGS='--corpus FOLDER --only NAME --show'
    make bench NAME=take-over ARGS=--in-place
    make bench NAME=take-over ARGS=--hosts
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from pathlib import Path

from benchmarks.support.figures import figure
from benchmarks.support.swarm_migration import measure_hosts
from tests.support.clients.steady_requests import Requests
from tests.support.hosts.compose_project import ComposeProject
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import free_port, running_node
from tests.support.hosts.swarm import NotDeployableError, Swarm, compare
from tests.support.images.rootfs import busybox_archive

IMAGE = "busybox:1"
SERVE = ("sh", "-c", "trap 'exit 0' TERM; echo hello > /index.html; httpd -f -p 80 -h / & wait")
CORPUS = Path(__file__).parents[2].parent / "shared" / "corpus" / "dev"
TARGET = 0.98


def measure_in_place() -> None:
    """Measure an in-place takeover twice: with a stack file that matches the running container, and with one that differs."""
    with private_dockerd() as dockerd, running_node("docker", dockerd) as node:
        dockerd.import_image(IMAGE, busybox_archive())
        for name, more in (("in_place", ""), ("replaced", "environment: {ROOM: new}")):
            port, folder = free_port(), node.home / name / "shop"
            folder.mkdir(parents=True)
            file = folder / "stack.yaml"
            command = json.dumps(SERVE)
            file.write_text(f"services: {{web: {{image: {IMAGE}, command: {command}, ports: ['{port}:80'], {more}}}}}")
            project = ComposeProject(dockerd, folder)
            project.run("web", IMAGE, *SERVE, options=("-p", f"{port}:80"))
            try:
                with Requests(port) as requests:
                    for command in (("apply", "-f", file, "--in-place", "--yes"), ("stack", "hand-back", "shop")):
                        done = node.cli(*command)
                        assert done.code == 0, done.err
                        time.sleep(1)
                figure(f"{name}_requests_failed", len(requests.failed), "requests", answered=requests.answered)
                figure(f"{name}_gap_s", requests.gap_seconds, "s")
            finally:
                project.down()


def main(arguments: list[str]) -> int:
    """Run the migration benchmark. Return 1 if too few stacks of the corpus are unchanged after import and redeployment."""
    options = argparse.ArgumentParser(prog="take-over")
    options.add_argument("--corpus", type=Path, default=CORPUS, help="directory with one subdirectory per stack.yml")
    options.add_argument(
        "--only", action="append", default=[], metavar="NAME", help="import only the stack in this subdirectory (repeatable)"
    )
    options.add_argument("--show", action="store_true", help="print each stack that cannot be deployed")
    options.add_argument("--in-place", action="store_true", help="run only the in-place takeover, which needs no corpus")
    options.add_argument("--hosts", action="store_true", help="run only the Swarm migration on three simulated hosts")
    args = options.parse_args(arguments)
    if not args.in_place:
        measure_hosts()
    if not args.hosts:
        measure_in_place()
    if args.in_place or args.hosts:
        return 0
    files = [file for file in sorted(args.corpus.glob("*/stack.yml")) if not args.only or file.parent.name in args.only]
    if not files:
        options.error(f"no stack files in {args.corpus}")
    equal, differing = 0, 0
    with private_dockerd(isolated=True) as dockerd:
        swarm = Swarm(dockerd)
        for file in files:
            try:
                found = compare(swarm, file)
            except NotDeployableError as error:
                if args.show:
                    print(f"{file.parent.name}: refused: {error}", file=sys.stderr)
                continue
            finally:
                swarm.clear()
            equal, differing = (equal, differing + 1) if found else (equal + 1, differing)
            for line in found:
                print(f"{file.parent.name}: {line}", file=sys.stderr)
    total = equal + differing
    figure("imported_equal_share", equal / max(total, 1), "ratio", stacks=total)
    return 0 if total and equal / total >= TARGET else 1
