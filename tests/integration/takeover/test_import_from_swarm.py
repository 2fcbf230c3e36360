"""Tests that the files from `stackd import swarm` deploy identically on a real swarm, and that omissions are reported."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import STACKD
from tests.support.hosts.swarm import STACK, Swarm, compare

pytestmark = pytest.mark.needs("root", "docker")

FILES = {
    "a small one": "services: {web: {image: 'nginx:1.25', ports: ['8080:80', '53:53/udp']}}",
    "containers": """
services:
  app:
    image: registry.example.org:5000/app
    entrypoint: ["/bin/run", "--price=$$5"]
    command: [serve, "it's", "a b"]
    environment: {PRICE: "$$5", EMPTY: "", SWITCH: "on", NUMBER: "010"}
    hostname: "{{.Task.Name}}"
    init: true
    read_only: true
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    cap_drop: [ALL]
    sysctls: {net.core.somaxconn: "1024"}
    ulimits: {nofile: {soft: 1024, hard: 2048}}
    extra_hosts: ["db.example.org:10.1.2.3"]
    dns: [10.9.9.9]
    logging: {driver: json-file, options: {max-size: 10m}}
    healthcheck: {test: "curl -f http://localhost/$$PATH", interval: 1m, retries: 5}
    labels: {team: shop}
""",
    "deployment": """
services:
  one:
    image: a
    deploy:
      mode: global
      labels: {traefik.enable: "true"}
      placement: {constraints: ["node.role == worker"]}
      update_config: {parallelism: 0, order: start-first, failure_action: rollback, monitor: 90s, max_failure_ratio: 0.1}
      rollback_config: {parallelism: 2}
  two:
    image: b
    ports: [{target: 80, published: 8090, mode: host}]
    deploy:
      replicas: 0
      endpoint_mode: dnsrr
      resources: {limits: {cpus: "0.25", memory: 96M}, reservations: {memory: 10000000b}}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 3, window: 2m}
      placement: {max_replicas_per_node: 2, preferences: [{spread: node.labels.zone}]}
""",
    "objects": """
services:
  db:
    image: postgres:16
    volumes:
      - data:/var/lib/postgresql/data
      - cache:/cache:ro
      - ./init:/docker-entrypoint-initdb.d
      - {type: tmpfs, target: /tmp, tmpfs: {size: 1048576}}
    networks: {back: {aliases: [postgres]}, front: null}
    configs: [{source: settings, target: /etc/settings.conf, mode: 0400}, plain]
    secrets: [password]
volumes:
  data: {labels: {backup: daily}}
  cache: {name: shared_cache}
networks:
  back: {internal: true, ipam: {config: [{subnet: 192.168.77.0/25}]}}
  front: {external: true, name: back}
configs:
  settings: {file: ./settings.conf, name: settings-v3}
  plain: {file: ./settings.conf}
  nobodys: {file: ./settings.conf}
secrets:
  password: {file: ./password}
""",
}


@pytest.fixture(scope="module")
def swarm() -> Iterator[Swarm]:
    with private_dockerd(isolated=True) as dockerd:
        yield Swarm(dockerd)


@pytest.fixture
def project(tmp_path: Path, swarm: Swarm) -> Iterator[Path]:
    """Yield a project directory with config and secret files, and clear the swarm afterwards."""
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "settings.conf").write_bytes(b"colour = $blue\n\xff")
    (folder / "password").write_text("geheim")
    yield folder
    swarm.clear()


def imported(swarm: Swarm, folder: Path, *more: str) -> subprocess.CompletedProcess[str]:
    command = [*STACKD, "import", "swarm", "--docker-host", swarm.url, "--to", str(folder), *more]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize("text", FILES.values(), ids=FILES)
def test_imported_stack_redeploys_identically_on_swarm(swarm: Swarm, project: Path, text: str) -> None:
    file = project / "stack.yml"
    file.write_text(text)
    assert compare(swarm, file) == []


def test_import_swarm_lists_secrets_binds_and_plaintext_passwords_with_hints(
    swarm: Swarm, project: Path, tmp_path: Path
) -> None:
    file = project / "stack.yml"
    file.write_text(
        FILES["objects"].replace("image: postgres:16", "image: postgres:16\n    environment: {DB_PASSWORD: hunter22}")
    )
    swarm.make_external(file)
    swarm.deploy(file)
    done = imported(swarm, tmp_path / "stacks", "-o", "json")
    assert done.returncode == 0, done.stderr
    (stack,) = json.loads(done.stdout)["items"]
    notes = {note["subject"]: note for note in stack["notes"]}
    assert notes[f"secret {STACK}_password"]["hint"] == f"stackd secret create {STACK}_password FILE"
    assert f"bind {project}/init" in notes
    (clear,) = (note for subject, note in notes.items() if subject.startswith("passwords at line"))
    lines = Path(stack["files"][0]).read_text().splitlines()
    assert "hunter22" in lines[int(clear["subject"].split()[-1]) - 1]
    assert "geheim" not in "".join(Path(path).read_text(errors="replace") for path in stack["files"])
    assert {Path(path).stat().st_mode & 0o777 for path in stack["files"]} == {0o600}


def test_import_swarm_writes_nothing_if_a_target_file_exists(swarm: Swarm, project: Path, tmp_path: Path) -> None:
    file = project / "stack.yml"
    file.write_text(FILES["a small one"])
    swarm.deploy(file)
    theirs = tmp_path / "stacks" / STACK / "stack.yaml"
    theirs.parent.mkdir(parents=True)
    theirs.write_text("mine")
    done = imported(swarm, tmp_path / "stacks")
    assert done.returncode == 3
    assert "error[cli.import.exists]" in done.stderr
    assert [path.read_text() for path in theirs.parent.iterdir()] == ["mine"]


def test_import_swarm_reports_an_unknown_stack(swarm: Swarm, tmp_path: Path) -> None:
    done = imported(swarm, tmp_path / "stacks", "shop")
    assert done.returncode == 1
    assert "error[cli.import.unknown]: no stack shop in the swarm" in done.stderr
    assert not (tmp_path / "stacks").exists()
