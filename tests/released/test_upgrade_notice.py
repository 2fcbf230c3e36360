"""`stackd node upgrade` learns from a daemon of the previous release which stacks and approvals the upgrade affects."""

import time

import pytest

from stackd.api.control.service import SYNC, SyncRequest
from stackd.cli.commands.cluster.node_upgrade.previous_release import find_effects
from tests.released.life import run
from tests.support.builders.gated_source import window_setting
from tests.support.builders.planned_source import app
from tests.support.builders.sources import Repository
from tests.support.hosts.node import running_node

pytestmark = [pytest.mark.needs("git"), pytest.mark.timeout(300)]


def a_stack(version=1, extension="", deploy="replicas: 0"):
    service = f"command: [sleep, '999'], pull_policy: never, volumes: ['data:/data'], deploy: {{{deploy}}}"
    return app(f"none:{version}", service) + f"volumes: {{data: {{}}}}\nx-stackd: {{{extension}}}\n"


def add_source(node, name, files, *options):
    repository = Repository(node.home / name)
    repository.commit(files)
    run(node, "source", "add", name, "--git", repository.path, "--interval", "1h", *options)
    return repository


def poll(node):
    with node.client() as client:
        client.call(SYNC, SyncRequest(only_news=True))


@pytest.mark.parametrize("release", ["5c74b7c"], indirect=True)
def test_stacks_without_the_line_and_waiting_approvals_are_named(release):
    window = window_setting(time.time_ns())
    with running_node("process", started=False) as node:
        node.program = release.program
        node.start()
        files = {
            "plain.yaml": a_stack(),
            "older.yaml": a_stack(extension='defaults: "1.2"'),
            "written.yaml": a_stack(extension="on_failure: keep"),
            "safe.yaml": a_stack(extension='defaults: "1.3"'),
            "job.yaml": a_stack(extension='defaults: "1.3"', deploy="mode: global-job"),
        }
        ops = add_source(node, "ops", files)
        add_source(node, "safely", {".stackd.yaml": 'defaults: "1.3"', "inherits.yaml": a_stack()})
        by_hand = node.home / "manual.yaml"
        by_hand.write_text(a_stack())
        run(node, "apply", "-f", by_hand, "--detach", "--resolve-image", "never")

        rules = f"stacks: {{plain: {{approval: manual, {window}}}, written: {{approval: manual}}, older: {{{window}}}}}"
        ops.commit({".stackd.yaml": rules, "plain.yaml": a_stack(2), "older.yaml": a_stack(2, 'defaults: "1.2"')})
        poll(node)
        node.cli("approve", "ops", "--yes", "--detach")
        ops.commit({"written.yaml": a_stack(2, "on_failure: keep")})
        poll(node)
        add_source(node, "whole", {".stackd.yaml": window, "new.yaml": a_stack()}, "--approval", "manual")
        node.cli("approve", "whole", "--yes", "--detach")
        add_source(node, "unapproved", {"other.yaml": a_stack()}, "--approval", "manual")

        before = {name: service.version for name, service in node.services().items()}
        with node.client() as client:
            effects = find_effects(client, list(node.services().values()))
        assert {group.source: group.stacks for group in effects.changing} == {
            "": ("manual",),
            "ops": ("older", "plain", "written"),
        }
        assert effects.unchecked == ()
        assert {approval.command: approval.stacks for approval in effects.approvals} == {
            "stackd approve ops": ("plain",),
            "stackd approve whole": ("new",),
        }
        assert {name: service.version for name, service in node.services().items()} == before
