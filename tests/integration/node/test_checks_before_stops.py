"""A release that a node can tell won't start fails while the old program keeps running."""

import socket

from tests.support.builders.stack_files import workers
from tests.support.hosts.node import alive, free_port


def with_key(key):
    return workers(replicas=1).replace("    environment:\n", f"    {key}\n    environment:\n")


def test_busy_port_and_missing_program_or_user_fail_the_release_and_spare_the_old_program(node):
    file = node.home / "work.yaml"
    file.write_text(workers(replicas=1))
    assert node.cli("apply", "-f", file).code == 0
    (old,) = node.tasks("work_job")

    port = free_port()
    causes = {
        f'ports: ["{port}:80"]': "already in use",
        "entrypoint: [/no/such/program]": "/no/such/program",
        "user: nobody-at-all": "nobody-at-all",
    }
    with socket.create_server(("", port)):
        for key, cause in causes.items():
            file.write_text(with_key(key))
            done = node.cli("apply", "-f", file)
            assert done.code == 6, done
            assert cause in done.err
            assert alive(old.pid), key

    file.write_text(with_key(f'ports: ["{port}:80"]'))
    done = node.cli("apply", "-f", file)
    assert done.code == 0, done.err
    assert not alive(old.pid)
