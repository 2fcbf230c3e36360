"""What stackd advises for the allowlist is accepted by the manager and by the node, and `host` only where nothing less is."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from stackd.agent.executor.host_policy import check_host_access
from stackd.agent.executor.templates import expand_templates
from stackd.api.transport.paths import SYSTEM_DATA_DIR
from stackd.base.errors import TaskFault
from stackd.engine.admit.policy.host_policy import validate_allowlist
from stackd.engine.state.host_policy import DATA_FOLDERS, HOST, denied_access, host_access_of, required_entry
from stackd.engine.state.values import NodeDescription
from stackd.gitops.onboarding.stack_needs import allowlist_entries, denied_host_access
from stackd.spec.stack import Mount, MountType, ServiceSettings, ServiceSpec, StackSpec
from tests.support.builders.docker import a_context

NAMES = ("var", "lib", "stackd", "stackd2", "srv", "opt", "a b")
ODD_NAMES = ("", ".", "..", "a\tb", "{{.Task.Slot}}", "app-{{.Node.Hostname}}")


def paths_of(*names: str) -> st.SearchStrategy[str]:
    starts = st.sampled_from(([], ["var"], ["var", "lib"], ["var", "lib", "stackd"]))
    ends = st.lists(st.sampled_from(names), max_size=3)
    return st.builds(lambda start, end: "/" + "/".join(start + end), starts, ends)


def binds(paths: list[str]) -> tuple[Mount, ...]:
    return tuple(Mount(type=MountType.BIND, source=path, target=f"/m{number}") for number, path in enumerate(paths))


def check_on_node(paths: list[str], allowed: tuple[str, ...], *, privileged: bool = False) -> None:
    context = a_context(mounts=binds(paths), privileged=privileged)
    context = replace(context, assignment=msgspec.structs.replace(context.assignment, allowed=allowed))
    asyncio.run(check_host_access(expand_templates(context, NodeDescription(hostname="host-1")), SYSTEM_DATA_DIR))


@given(
    paths=st.lists(paths_of(*NAMES, *ODD_NAMES), max_size=3),
    privileged=st.booleans(),
    present=st.sampled_from(((), DATA_FOLDERS, ("/",), ("/var",))),
)
@example(paths=["/"], privileged=False, present=("/",))
@example(paths=["/opt/app-{{.Node.Hostname}}/data"], privileged=False, present=())
def test_advised_entries_are_accepted_by_the_manager_and_the_node(
    paths: list[str], privileged: bool, present: tuple[str, ...]
) -> None:
    task = a_context(mounts=binds(paths), privileged=privileged).spec
    stack = StackSpec(name="shop", services=(ServiceSpec(name="web", task=task, settings=ServiceSettings()),))

    allowed = validate_allowlist((*present, *allowlist_entries(denied_host_access(stack, present))))

    assert denied_access(host_access_of(task), allowed) == []
    check_on_node(paths, allowed, privileged=privileged)


@given(path=paths_of(*NAMES))
def test_host_is_advised_only_for_a_path_that_the_node_rejects_under_any_other_entry(path: str) -> None:
    if required_entry(path) != HOST:
        assert required_entry(path) == path
        return
    with pytest.raises(TaskFault, match="overlaps stackd's data directory"):
        check_on_node([path], (path,))
