"""Secret values never appear in a node's files, logs or command output."""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence

from tests.integration.node.secret_leaks_support import Secret, files_with
from tests.support.hosts.dockerd import PrivateDockerd
from tests.support.hosts.node import RunningNode

VIEWER_COMMANDS = (
    ("status",),
    ("ps",),
    ("stack", "ls"),
    ("service", "ls"),
    ("service", "ps", "vault_web"),
    ("service", "ps", "vault_broken"),
    ("service", "inspect", "vault_web"),
    ("service", "inspect", "vault_web", "-o", "json"),
    ("secret", "ls"),
    ("secret", "inspect", "vault_key"),
    ("config", "ls"),
    ("config", "inspect", "vault_conf"),
    ("network", "ls"),
    ("node", "ls"),
    ("events", "--limit", "1000"),
    ("cluster", "info"),
)
"""Commands that a user with the viewer role may run."""


def stack(password: Secret) -> str:
    """Return a stack file with three services that use secrets.

    One reads secrets in every supported way, one has an invalid secret template, and one exits with an error after reading its
    secret.
    """
    return f"""\
name: vault
x-stackd: {{executor: auto}}
services:
  web:
    image: python:3-alpine
    environment: {{PASSWORD: "{password.text}"}}
    command: ["sh", "-c", "cat /run/secrets/key /run/secrets/by_hand /conf > /dev/null && sleep 1000"]
    secrets: [key, by_hand]
    configs: [conf]
    deploy: {{update_config: {{monitor: 200ms}}}}
  broken:
    image: python:3-alpine
    command: ["sh", "-c", "cat /run/secrets/faulty"]
    secrets: [faulty]
  failing:
    image: python:3-alpine
    command: ["sh", "-c", "test -s /run/secrets/key && exit 3"]
    secrets: [key]
    deploy: {{restart_policy: {{delay: 1s}}}}
configs:
  conf: {{file: ./conf, template_driver: golang}}
secrets:
  key: {{file: ./key}}
  faulty: {{file: ./faulty, template_driver: golang}}
  by_hand: {{external: true}}
"""


def inspected_by(engine: PrivateDockerd, containers: Sequence[str]) -> str:
    """Return the `docker inspect` output for the containers, or "" if one of them no longer exists."""
    try:
        return engine.docker("inspect", *containers)
    except RuntimeError:
        return ""


def command_outputs(node: RunningNode, *options: str) -> Iterator[tuple[str, str]]:
    """Yield each read-only command together with its output."""
    for command in VIEWER_COMMANDS:
        ended = node.cli(*command, *options)
        assert ended.code == 0, (command, ended.err)
        yield " ".join(command), ended.out + ended.err


def test_secret_values_do_not_leak_into_files_logs_backups_or_command_output(node: RunningNode) -> None:
    key, by_hand, faulty, password = (Secret() for _ in range(4))
    kept = (key, by_hand, faulty)
    (node.home / "by_hand").write_text(by_hand.text)
    assert node.cli("secret", "create", "by_hand", node.home / "by_hand").code == 0
    node.write("key", key.text)
    node.write("faulty", f"{faulty.text} {{{{ .No.Such.Thing }}}}")
    node.write("conf", 'password = {{ secret "key" }}')
    node.write("vault.yaml", stack(password))
    node.until(lambda services: services["vault_web"].running == 1, "the service runs")
    node.eventually(lambda: any(task.error for task in node.history("vault_broken")), "the secret template is rejected")
    node.eventually(lambda: any(task.exit_code == 3 for task in node.history("vault_failing")), "a task has failed")

    def assert_no_leaks(when: str) -> None:
        places = [node.data, node.home / "daemon.log"]
        if node.engine is not None:
            places.append(node.engine.directory)
            inspected = node.eventually(lambda: inspected_by(node.engine, node.containers()), "all containers can be inspected")
            assert not any(secret.text in inspected for secret in kept), when
        for secret in kept:
            assert files_with(secret.text, *places) == [], when
        assert files_with(password.text, node.home / "daemon.log") == [], when

    assert_no_leaks("after deploying")
    node.kill()
    assert_no_leaks("after a crash")
    node.start()
    # a random loopback address, to avoid port conflicts
    address = f"127.{secrets.randbelow(250) + 1}.{secrets.randbelow(250)}.1"
    assert node.cli("cluster", "init", "--listen-addr", address, "--advertise-addr", address).code == 0
    viewer, backup = node.home / "viewer.json", node.home / "backup"
    assert node.cli("cluster", "ca", "user", "vic", "--role", "viewer", "--out", viewer).code == 0
    assert node.cli("cluster", "backup", backup).code == 0
    assert_no_leaks("after a backup")
    assert not any(files_with(secret.text, backup) for secret in (*kept, password))
    for command, page in command_outputs(node):
        assert not any(secret.text in page for secret in kept), command
    for command, page in command_outputs(node, "--context", str(viewer)):
        assert not any(secret.text in page for secret in (*kept, password)), command
