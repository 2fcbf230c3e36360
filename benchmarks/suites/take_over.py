"""`make bench NAME=take-over`: what it costs to come from Swarm or Compose.

*Import*: each stack file of a corpus is deployed by the official client on a real swarm of its own, imported, removed, and
deployed again from the imported files. Then the swarm has to hold the same services, networks and configs as before.

*In place*: a web server that Compose runs is taken over, and given back, while requests go on. Then the same with a file that
says something else, so that the container is replaced, and comes back.

*Hosts*: see `take_over_hosts.py`.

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
    """Two rounds: the container that runs is equal, and it is not."""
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
                    for command in (("apply", "-f", file, "--in-place", "--yes"), ("release", "shop")):
                        done = node.cli(*command)
                        assert done.code == 0, done.err
                        time.sleep(1)
                figure(f"{name}_requests_failed", len(requests.failed), "requests", answered=requests.answered)
                figure(f"{name}_gap_s", requests.gap_seconds, "s")
            finally:
                project.down()


def main(arguments: list[str]) -> int:
    """Compare all stacks of the corpus; exit code 1 if too few come back equal."""
    options = argparse.ArgumentParser(prog="take-over")
    options.add_argument("--corpus", type=Path, default=CORPUS, help="folder with a folder for each stack.yml")
    options.add_argument(
        "--only", action="append", default=[], metavar="NAME", help="only the stack in this folder (repeatable)"
    )
    options.add_argument("--show", action="store_true", help="tell each stack that is refused")
    options.add_argument("--in-place", action="store_true", help="only the second part, which needs no corpus")
    options.add_argument("--hosts", action="store_true", help="only the third part, on three hosts in namespaces")
    given = options.parse_args(arguments)
    if not given.in_place:
        measure_hosts()
    if not given.hosts:
        measure_in_place()
    if given.in_place or given.hosts:
        return 0
    files = [file for file in sorted(given.corpus.glob("*/stack.yml")) if not given.only or file.parent.name in given.only]
    if not files:
        options.error(f"no stack files in {given.corpus}")
    equal, differing = 0, 0
    with private_dockerd(isolated=True) as dockerd:
        swarm = Swarm(dockerd)
        for file in files:
            try:
                found = compare(swarm, file)
            except NotDeployableError as error:
                if given.show:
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
