"""Helpers for the tests that look into the running services of a real node."""

from __future__ import annotations


def run(node, service, script):
    done = node.cli("exec", service, "sh", "-c", script)
    assert done.code == 0, done.err
    return done.out.strip()


def running(node, *names):
    def run_all():
        return set(names) <= set(node.services()) and all(
            any(task.state == "running" for task in node.tasks(name)) for name in names
        )

    node.eventually(run_all, "the services run")
