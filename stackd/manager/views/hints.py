"""Suggested fixes for task and node errors, chosen by matching the error text.

Many errors are Docker Engine's or the program's own, and have no code. Each pattern covers the wording of Docker Engine and of
stackd's executors.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from stackd.api.agent.networks import INGRESS_ERROR_PREFIX
from stackd.api.views.problems import Remedies
from stackd.api.views.sources import SourceView
from stackd.base.remedies import Remedy, RemedyKind
from stackd.base.waiting import NEW_COMMIT, sync_retry_command
from stackd.engine.admit.policy.host_policy import source_allow_hint
from stackd.engine.state.host_policy import HOST, host_access_of, needs_host
from stackd.engine.state.model import ENTRY_LABEL, Service, Task
from stackd.engine.state.model.releases import StackHold
from stackd.engine.state.releases.history import rollback_targets
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View
from stackd.manager.views.remedies import stack_rollback_command


class Advice(NamedTuple):
    """The fixes for errors that match `pattern`. They may contain the placeholders {service} and {node}."""

    pattern: re.Pattern[str]
    remedies: Remedies


def _advice(pattern: str, *remedies: str) -> Advice:
    return Advice(re.compile(pattern, re.IGNORECASE), remedies)


REPAIR_CREDENTIALS = "repair the credential helper or the Docker config.json of the daemon's user on {node}"

CORRECT_CLOCK = "correct the clock on {node}, as with `sudo timedatectl set-ntp true`"

PORT_RULE_SWITCH = "if the program isn't meant to listen there, set `x-stackd: {update: {wait_for_ports: false}}`"

SET_MEMORY_LIMIT = (
    "set `deploy.resources.limits.memory` for the largest services in `stackd stats`",
    "add memory to the node",
)

_MEGABYTE = 1024 * 1024

ADVICE = (
    _advice(
        r"disk has no room|no room on the host's disk|no space left|not enough disk space",
        "free disk space on {node}: run `stackd image prune` there to remove unused images",
    ),
    _advice(
        r"already in use on this host|port is already allocated|address already in use",
        "publish a different port in `ports`",
        "stop the process that uses the port",
    ),
    _advice(
        r"registry.* has no |no such image|manifest unknown|pull access denied|not found: manifest|has no image",
        "correct the image's name or tag in `image`",
        "push the image with `stackd image push`",
    ),
    _advice(
        r"zstd layers, which need Docker",
        "upgrade Docker Engine on {node}; Debian 13 has a version that is new enough",
        "use an image with gzip layers",
    ),
    _advice(
        r", which had .*, is not mounted",
        "mount it on {node}; the task then starts by itself",
        "if that storage is gone for good, put a new file at the task's path",
    ),
    _advice(
        r"unhealthy container",
        "run `stackd logs {service}` to see the log",
        "if the program works, correct its `healthcheck`",
    ),
    _advice(
        r"out of memory|memory limit",
        "raise `deploy.resources.limits.memory`",
    ),
    _advice(
        r"may (not )?pull |pulling it is not allowed|pull access to \S+ denied|no basic auth credentials|unauthorized: ",
        "run `stackd registry login HOST` to give the cluster a login for the registry",
    ),
    _advice(
        r"certificate that this node doesn't trust|x509: ",
        "run `stackd registry login HOST --ca FILE` to trust the registry's CA",
    ),
    _advice(
        r"""/v2/"?: (dial|net/http|context deadline)|^\S+ can't be reached: """,
        "check the image's name and that {node} can reach the registry",
        "use `stackd image push`, which needs no registry",
    ),
)
"""Fixes for task errors. The first matching pattern is used."""

_ENTRY_PORT = _advice(
    r"(port |:)(80|443)\b.*already (in use|allocated)",
    "stackd serves routes on this port: remove it from the `ports` of {service}, and use a route instead",
    "run `stackd node update --entry off {node}`",
)

_FOR_NODES = (
    _advice(r"no space left|no room where", "free disk space on {node}; it then gets tasks again automatically"),
    _advice(
        r"no answer from its (Docker )?engine",
        "start Docker on {node}: `sudo systemctl start docker`",
        "run `stackd doctor` there for details",
    ),
    _advice(
        r"no more processes", "stop processes on {node} or raise its process limit", "run `stackd doctor` there for details"
    ),
    _advice(
        re.escape(INGRESS_ERROR_PREFIX),
        "fix the cause, or run `stackd node update --entry off {node}`; other entry nodes are not affected",
    ),
    _advice(r"^its clock is more than", CORRECT_CLOCK, "if that clock is right, correct the leader's"),
)


def advice_on(error: str) -> Advice | None:
    return next((one for one in ADVICE if one.pattern.search(error)), None)


def advice_on_node(node: str, message: str) -> Remedies:
    """Return the fixes for a node's status message, if any are known."""
    remedies = next((advice.remedies for advice in _FOR_NODES if advice.pattern.search(message)), ())
    return tuple(text.format(node=node) for text in remedies)


def format_advice(advice: Advice, service: Service, node: str) -> Remedies:
    return tuple(text.format(service=service.name, node=node or "its node") for text in advice.remedies)


def advice_on_memory(service: str, limit_bytes: int) -> Remedies:
    """Return the fixes for a service that has run out of memory, at its limit or without one."""
    if not limit_bytes:
        return SET_MEMORY_LIMIT
    return (
        f"raise the memory limit, as in `deploy.resources.limits.memory: {2 * limit_bytes // _MEGABYTE}M`",
        f"reduce the memory use, which `stackd stats {service}` shows",
    )


def advice_on_entry_port(view: View, task: Task | None, error: str) -> Advice | None:
    """Return the fix for a task that wants port 80 or 443 of an entry node, where stackd's own proxy listens."""
    node = view.nodes.get(task.node_id) if task is not None else None
    return _ENTRY_PORT if node is not None and ENTRY_LABEL in dict(node.labels) and _ENTRY_PORT.pattern.search(error) else None


def missing_host_entry_hint(view: View, service: Service) -> str:
    """Return the way to run a service whose allowed path nodes reject, such as `/`, or "" if it has none.

    Managers accept such a path, because they don't know where each node keeps its data.
    """
    row = view.specs.get(service.spec)
    if row is None or HOST in service.allowed or not any(needs_host(access.path) for access in host_access_of(row.spec)):
        return ""
    if source := source_of(view, service.stack):
        return source_allow_hint(view, source, HOST)
    return "ask an admin to deploy the service"


def scale_command(view: View, service: Service, replicas: int) -> str:
    return f"stackd service scale {service.name}={replicas}" + (" --override" if source_of(view, service.stack) else "")


def rollback_command(view: View, service: Service) -> str:
    """Return the command that undoes a service's last change: the rollback of its stack, if a release has made that change."""
    source = source_of(view, service.stack)
    if rolls_back_stack(view, service):
        return stack_rollback_command(view, service.stack)
    if _is_changed_by_hand(view, service) or not source:
        return f"stackd service rollback {service.name}" + (" --override" if source else "")
    return "stackd rollback" + (f" --source {source}" if len(view.sources) > 1 else "")


def rolls_back_stack(view: View, service: Service) -> bool:
    """Return True if the rollback of its stack is the way to undo a service's last change."""
    history = view.stored_releases(service.stack)
    if not history or _is_changed_by_hand(view, service):
        return False
    return bool(source_of(view, service.stack)) or any(rollback_targets(view, history))


def _is_changed_by_hand(view: View, service: Service) -> bool:
    revision, rollout = view.revisions.get(service.revision), view.rollouts.get(service.id)
    has_converged = revision is not None and revision.state is RevisionState.CONVERGED
    return bool(service.override or (has_converged and revision and rollout and revision.finished_at < rollout.started_at))


def retry_command(source: str, hold: StackHold) -> str:
    """Return the command that gives a held stack what its source has, and if possible frees no other stack."""
    if not hold.definition:
        return f"stackd stack rm {hold.stack} --override"
    return sync_retry_command(source, hold.stack)


def steps_after_rollback(source: SourceView, commit: str, fix: Remedy, *, has_failed: bool) -> Remedies:
    """Return the ways to go on after `commit` of a source was rolled back. `fix` is how a correction reaches the source."""
    fixes = [fix.text]
    if fix.kind is RemedyKind.PUSH:
        fixes.append(Remedy(RemedyKind.GIT_REVERT, commit).text)
    if has_failed:
        return (*fixes, Remedy(RemedyKind.RETRY, f"run `{sync_retry_command(source.name)}`").text)
    return (*fixes, NEW_COMMIT.hint(source.name))


def retry_step(view: View, service: Service) -> str:
    """Return the way to try a service's failed change again as it is."""
    if _is_changed_by_hand(view, service) or not view.stored_releases(service.stack):
        verb = "update --force" if service.iteration else "resume"
        return f"run `stackd service {verb} {service.name}`"
    if source := source_of(view, service.stack):
        return f"run `{sync_retry_command(source, service.stack)}`"
    return "repeat `stackd apply` with `--retry`"
