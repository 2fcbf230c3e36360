"""Reads a stack file as Docker Compose does where that differs from `docker stack deploy`. Does no I/O.

This applies only to stacks with `dialect: compose` or `env_file: compose`, so the meaning of other files doesn't change.
The exception is an unset `$PWD`, which has no useful meaning under Swarm.
`dotenv` has the syntax of their env files, and `interpolate` the rule for a lone dollar sign.

`COMPOSE_PROJECT_NAME` doesn't name the stack, because choosing the dialect would then rename stacks and their volumes.
"""

from __future__ import annotations

import posixpath
import re
from collections import abc
from collections.abc import Iterator

from msgspec.structs import replace

from stackd.spec.compose.braces import with_compose_braces
from stackd.spec.compose.depends_on import awaited_to_complete
from stackd.spec.document import NetworkDocument, RestartDocument, ServiceDocument, StackDocument, VolumeDocument
from stackd.spec.nodes import Mapping, Node, Scalar, Sequence
from stackd.spec.overlays.merge import merge_records, merge_services
from stackd.spec.stack import RestartCondition, RestartPolicy, ServiceMode
from stackd.spec.syntax import shorthand

WORKING_DIRECTORY = "PWD"

FILE_LIST, FILE_SEPARATOR = "COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR"

_SETS = (
    "annotations",
    "cap_add",
    "cap_drop",
    "device_cgroup_rules",
    "devices",
    "dns",
    "dns_opt",
    "dns_search",
    "environment",
    "expose",
    "labels",
    "ports",
    "tmpfs",
)
"""The lists of a service in which Compose accepts the same item twice."""

_WORKING_DIRECTORY = re.compile(r"\$(?:PWD|\{PWD\})(?=[/:]|$)")


def listed_files(variables: abc.Mapping[str, str]) -> list[str]:
    """Return the paths of the files that COMPOSE_FILE tells Compose to merge."""
    text = variables.get(FILE_LIST)
    return list(filter(None, text.split(variables.get(FILE_SEPARATOR) or ":"))) if text else []


def written_text(root: Node, *path: str) -> str:
    """Return the string at the key `path` of a stack file's YAML tree, or "" if there is none."""
    node = _child(root, *path)
    return node.value if isinstance(node, Scalar) and isinstance(node.value, str) else ""


def uses_working_directory(root: Node) -> bool:
    """Return True if a file path in a stack file's YAML tree starts with `$PWD`."""
    return any(isinstance(node, Scalar) and _WORKING_DIRECTORY.match(str(node.value)) for node in _file_paths(root))


def starts_at_working_directory(mount: Node | None) -> bool:
    """Return True if a mount's source was written as a path below `$PWD`."""
    source = _child(mount, "source") or mount
    return isinstance(source, Scalar) and _WORKING_DIRECTORY.match(source.written) is not None


def resolve_working_directory(root: Node, folder: str) -> None:
    """Replace `$PWD` at the start of each file path with the relative path of the project directory, where Compose is run. The
    file's own paths start at `folder`, which is relative to the project directory.
    """
    if folder.startswith(("..", "/")):
        return  # the way back depends on the name of the project directory
    project = posixpath.join(".", *(".." for part in folder.split("/") if part))
    for node in _file_paths(root):
        if isinstance(node, Scalar) and isinstance(node.value, str) and (found := _WORKING_DIRECTORY.match(node.value)):
            node.value = project + node.value[found.end() :]


def _file_paths(root: Node) -> Iterator[Node | None]:
    for service in _children(_child(root, "services")):
        yield _child(service, "env_file")
        for key, long_key in (("volumes", "source"), ("env_file", "path")):
            yield from (_child(item, long_key) or item for item in _children(_child(service, key)))
    for section in ("configs", "secrets"):
        yield from (_child(item, "file") for item in _children(_child(root, section)))


def drop_repeated_items(root: Node) -> None:
    """Remove duplicates from the list settings of services, keeping the last occurrence.

    In `volumes`, the last mount of a target wins.
    """
    for service in _children(_child(root, "services")):
        for key in (*_SETS, "volumes"):
            if isinstance(node := _child(service, key), Sequence):
                last = {_identity(item, key): item for item in node.items}
                node.items = [item for item in node.items if last[_identity(item, key)] is item]


def split_mount_options(root: Node) -> None:
    """Write the mount options `roz` and `rwz`, which Compose accepts, with the comma that they lack."""
    for service in _children(_child(root, "services")):
        for node in _children(_child(service, "volumes")):
            if isinstance(node, Scalar) and isinstance(node.value, str) and node.value.count(":") > 1:
                node.value = re.sub(r":(r[ow])([zZ])$", r":\1,\2", node.value)


def mark_cleared_entrypoints(root: Node) -> None:
    """Write each `entrypoint: []` or `entrypoint: ""` as `[""]`, Docker's notation for no entrypoint at all.

    The Docker CLI would treat an empty list or string as the image's entrypoint.
    """
    for service in _children(_child(root, "services")):
        node = _child(service, "entrypoint")
        if isinstance(node, Scalar) and node.value == "":
            node.value = '""'
        elif isinstance(node, Sequence) and not node.items:
            node.items = [Scalar(node.source, node.line, node.column, node.length, "", "", plain=False, end_line=node.line)]


def _identity(item: Node, key: str) -> object:
    if not isinstance(item, Scalar):
        return id(item)
    return str(item.value).split(":")[:2][-1] if key == "volumes" else str(item.value)


def _child(node: Node | None, *path: str) -> Node | None:
    for key in path:
        node = node.entries[key].value if isinstance(node, Mapping) and key in node.entries else None
    return node


def _children(node: Node | None) -> list[Node]:
    if isinstance(node, Mapping):
        return [entry.value for entry in node.entries.values()]
    return node.items if isinstance(node, Sequence) else []


def merge_definitions(lower: StackDocument, upper: StackDocument) -> StackDocument:
    """Return `upper` with the services and objects of `lower` added. Those that both define are merged, and `upper` wins."""
    services = {
        name: merge_services(lower.services[name], one, as_compose=True) if name in lower.services else one
        for name, one in upper.services.items()
    }
    return replace(
        upper,
        services=lower.services | services,
        networks=_merged(lower.networks, upper.networks),
        volumes=_merged(lower.volumes, upper.volumes),
        secrets=lower.secrets | upper.secrets,
        configs=lower.configs | upper.configs,
    )


def _merged[Definition: (NetworkDocument, VolumeDocument)](
    lower: dict[str, Definition], upper: dict[str, Definition]
) -> dict[str, Definition]:
    found = lower | upper
    for key in lower.keys() & upper.keys():
        is_unnamed = upper[key].external and upper[key].name == key  # the reader names an external object after its key
        name = (lower[key].name if is_unnamed else "") or upper[key].name or lower[key].name
        found[key] = replace(merge_records(lower[key], upper[key], {}), name=name)
    return found


def with_compose_meaning(document: StackDocument) -> StackDocument:
    """Return `document` with the settings that make its services behave as they do under Compose."""
    awaited = awaited_to_complete(document)
    services = {name: _as_job(one) if name in awaited else one for name, one in document.services.items()}
    return with_compose_braces(replace(document, services={name: _with_restart(one) for name, one in services.items()}))


def _with_restart(service: ServiceDocument) -> ServiceDocument:
    """Give `restart: "no"` its effect. The Docker CLI treats it as unset."""
    if service.restart != "no" or service.deploy.restart_policy is not None:
        return service
    return replace(
        service, deploy=replace(service.deploy, restart_policy=RestartDocument(condition=str(RestartCondition.NONE)))
    )


def with_combined_restart(service: ServiceDocument) -> ServiceDocument:
    """Take from `restart` what `deploy.restart_policy` leaves open."""
    policy = service.deploy.restart_policy
    if policy is None or not service.restart:
        return service
    short = shorthand.parse_or_default(shorthand.restart, service.restart, None) or RestartPolicy(
        condition=RestartCondition.NONE
    )
    condition = policy.condition or str(short.condition)
    attempts = policy.max_attempts
    if attempts is None and condition == short.condition:
        attempts = short.max_attempts or None
    policy = replace(policy, condition=condition, max_attempts=attempts)
    return replace(service, deploy=replace(service.deploy, restart_policy=policy))


def _as_job(service: ServiceDocument) -> ServiceDocument:
    """Turn a service into a job if other services wait for it to complete.

    As a long-running service, it would be restarted whenever it exits.
    """
    if service.deploy.mode or service.deploy.restart_policy is not None:
        return service
    return replace(service, deploy=replace(service.deploy, mode=str(ServiceMode.REPLICATED_JOB)))
