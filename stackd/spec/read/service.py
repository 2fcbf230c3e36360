"""Reads all keys of one service and converts them to long syntax."""

from __future__ import annotations

import re
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.spec.document import (
    AttachmentDocument,
    BuildDocument,
    CredentialDocument,
    DependencyDocument,
    DeployDocument,
    EnvFileDocument,
    Extension,
    Located,
    ServiceDocument,
)
from stackd.spec.nodes import Scalar, shortened
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.read import keys
from stackd.spec.read.build import with_optional_keys
from stackd.spec.read.container import (
    read_credentials,
    read_devices,
    read_healthcheck,
    read_hosts,
    read_logging,
    read_ulimits,
)
from stackd.spec.read.deploy import read_deploy
from stackd.spec.read.environment import read_environment
from stackd.spec.read.extension import read_service_extension
from stackd.spec.read.mounts import read_mounts, read_references
from stackd.spec.read.ports import read_ports
from stackd.spec.read.resources import read_cpus, read_gpus, read_memory, read_swap_limit
from stackd.spec.read.runtime_options import read_block_io
from stackd.spec.stack import REPLICAS_MAX, DependencyCondition
from stackd.spec.stack.block_io import BlockIo
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.amounts import duration
from stackd.spec.yaml.value import EXTENSION, Fields, Value

_PULL_POLICIES = ("always", "missing", "never", "if_not_present", "build", "daily", "weekly")
_PULL_INTERVAL = re.compile(r"every_([0-9]{1,9}[wdhms]){1,5}")
_PROFILE = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")


@dataclass(frozen=True, slots=True)
class Base:
    """The base service that `extends` refers to. `file` is "" for a service in the same file."""

    service: str
    file: str = ""


@dataclass(frozen=True, slots=True)
class WrittenService:
    """A service as written in one file, before its env files, label files and `extends` are applied."""

    document: ServiceDocument
    env_files: tuple[Located[EnvFileDocument], ...] = ()
    base: Located[Base] | None = None
    label_files: tuple[Located[str], ...] = ()


def read_service(name: str, value: Value) -> WrittenService:
    fields = value.fields(keys.SERVICE)
    return WrittenService(
        document=_service(name, value, fields),
        env_files=fields.read("env_file", _env_files, ()),
        base=fields.read("extends", _base, None),
        label_files=fields.read("label_file", _label_files, ()),
    )


def _service(name: str, value: Value, fields: Fields) -> ServiceDocument:
    return ServiceDocument(
        name=name,
        path=value.path,
        **{key.name: key.kind.read(fields[key.name]) for key in PLAIN_KEYS if key.name in fields},
        blkio_config=fields.read("blkio_config", read_block_io, BlockIo()),
        build=fields.read("build", _build, BuildDocument()),
        cap_add=fields.read("cap_add", _capabilities, ()),
        cap_drop=fields.read("cap_drop", _capabilities, ()),
        cgroup=fields.read("cgroup", lambda field: field.choice(("host", "private")), ""),
        cgroupns_mode=fields.read("cgroupns_mode", Value.text, ""),
        command=fields.read("command", _command, ()),
        configs=fields.read("configs", read_references, ()),
        container_name=fields.read("container_name", Value.text, ""),
        cpu_period=fields.read("cpu_period", lambda field: field.integer(0, 1_000_000), 0),
        cpu_quota=fields.read("cpu_quota", lambda field: field.integer(-1), 0),
        cpus=fields.read("cpus", read_cpus, ""),
        credential_spec=fields.read("credential_spec", read_credentials, CredentialDocument()),
        depends_on=fields.read("depends_on", _dependencies, {}),
        deploy=fields.read("deploy", read_deploy, DeployDocument()),
        devices=fields.read("devices", read_devices, ()),
        domainname=fields.read("domainname", Value.text, ""),
        entrypoint=fields.read("entrypoint", _command, ()),
        environment=fields.read("environment", read_environment, {}),
        expose=fields.read("expose", Value.distinct_scalars, ()),
        external_links=fields.read("external_links", Value.distinct_texts, ()),
        extra_hosts=fields.read("extra_hosts", read_hosts, ()),
        gpus=fields.read("gpus", read_gpus, ()),
        healthcheck=fields.read("healthcheck", read_healthcheck, None),
        image=fields.read("image", lambda field: field.sound_text(shorthand.image), ""),
        ipc=fields.read("ipc", Value.text, ""),
        labels=fields.read("labels", Value.labels, {}),
        links=fields.read("links", Value.distinct_texts, ()),
        logging=fields.read("logging", read_logging, None),
        mac_address=fields.read("mac_address", Value.text, ""),
        mem_limit=fields.read("mem_limit", read_memory, 0),
        mem_reservation=fields.read("mem_reservation", read_memory, 0),
        memswap_limit=fields.read("memswap_limit", read_swap_limit, 0),
        network_mode=fields.read("network_mode", Value.text, ""),
        networks=fields.read("networks", _networks, {}),
        pid=fields.read("pid", lambda field: "" if field.is_empty() else field.text(), ""),
        pids_limit=fields.read("pids_limit", lambda field: field.integer(-1), 0),
        platform=fields.read("platform", lambda field: field.sound_text(shorthand.platform), ""),
        ports=fields.read("ports", read_ports, ()),
        profiles=fields.read("profiles", _profiles, ()),
        pull_policy=fields.read("pull_policy", _pull_policy, ""),
        restart=fields.read("restart", lambda field: field.sound_text(shorthand.restart), ""),
        scale=fields.read("scale", lambda field: field.integer(0, REPLICAS_MAX), None),
        secrets=fields.read("secrets", read_references, ()),
        security_opt=fields.read("security_opt", Value.distinct_texts, ()),
        stop_grace_period=fields.read("stop_grace_period", duration, None),
        tmpfs=fields.read("tmpfs", _tmpfs, ()),
        ulimits=fields.read("ulimits", read_ulimits, {}),
        userns_mode=fields.read("userns_mode", Value.text, ""),
        uts=fields.read("uts", lambda field: field.choice(("host",)), ""),
        volumes=fields.read("volumes", read_mounts, ()),
        volumes_from=fields.read("volumes_from", Value.distinct_texts, ()),
        extension=fields.read(EXTENSION, read_service_extension, Extension()),
        extras={name: entry for name, entry in fields.extras().items() if name != EXTENSION},
    )


def _command(value: Value) -> tuple[str, ...]:
    """Read a command, given as a string or a list. An empty one selects the image's default, as in the Docker CLI."""
    if value.is_empty():
        return ()
    for item in value.items() if value.is_list() else (value,):
        _warn_of_lookalike(item)
    if value.is_list():
        return value.texts()
    words: tuple[str, ...] = ()
    return value.parsed(shorthand.command, words)


def _warn_of_lookalike(value: Value) -> None:
    """Warn about typographic quotes and dashes in a command, which shells do not recognize."""
    text = value.node.written if isinstance(value.node, Scalar) else ""
    if text.isascii() or "\n" in text:
        return
    from stackd.spec.diagnostics import lookalikes  # imported lazily: most files are ASCII

    at = lookalikes.find_in_syntax(text)
    if at is not None:
        message = "the value contains a lookalike or invisible Unicode character"
        value.warning("spec.text.lookalike", message, lookalikes.hint_for(text, at))


def _env_files(value: Value) -> tuple[Located[EnvFileDocument], ...]:
    items = value.distinct_items() if value.is_list() else [value]
    found = [Located(item.path, _env_file(item), item.node) for item in items]
    return tuple(entry for entry in found if entry.value.path)


def _label_files(value: Value) -> tuple[Located[str], ...]:
    items = value.distinct_items() if value.is_list() else [value]
    return tuple(Located(item.path, path, item.node) for item in items if (path := item.filled_text()))


def _env_file(value: Value) -> EnvFileDocument:
    if not value.is_mapping():
        return EnvFileDocument(path=value.filled_text())
    fields = value.fields(keys.ENV_FILE)
    if "path" not in fields:
        value.error("spec.value.form", f"{value.path} has no path", "set path to the env file")
    return EnvFileDocument(
        path=fields.read("path", Value.filled_text, ""),
        required=fields.read("required", Value.boolean, True),
        format=fields.read("format", lambda field: field.choice(("raw",)), ""),
    )


def _base(value: Value) -> Located[Base] | None:
    if not value.is_mapping():
        name = value.filled_text()
        return Located(value.path, Base(name), value.node) if name else None
    fields = value.fields(keys.EXTENDS)
    if "service" not in fields:
        value.error("spec.extends.bad", f"{value.path} does not specify a service", "write service: NAME")
    base = Base(fields.read("service", Value.filled_text, ""), fields.read("file", Value.filled_text, ""))
    return Located(value.path, base, value.node) if base.service else None


def _build(value: Value) -> BuildDocument:
    """Read a service's `build` section. Keys that stackd doesn't know are only listed, since the section may be for other
    tools.
    """
    if not value.is_mapping():
        return BuildDocument(context=value.text())
    fields = Fields({name: field for name, field in value.entries().items() if name in keys.BUILD})
    build = BuildDocument(
        context=fields.read("context", Value.text, ""),
        dockerfile=fields.read("dockerfile", Value.text, ""),
        args=fields.read("args", Value.text_pairs, {}),
        labels=fields.read("labels", Value.labels, {}),
        cache_from=fields.read("cache_from", Value.texts, ()),
        extra_hosts=fields.read("extra_hosts", read_hosts, ()),
        network=fields.read("network", Value.text, ""),
        target=fields.read("target", Value.text, ""),
        other_keys=tuple(name for name in value.entries() if name not in keys.BUILD and not name.startswith("x-")),
    )
    return with_optional_keys(build, value)


def _capabilities(value: Value) -> tuple[str, ...]:
    return tuple(item.sound_text(shorthand.capability) for item in value.distinct_items())


def _dependencies(value: Value) -> dict[str, DependencyDocument | None]:
    if value.is_list():
        return dict.fromkeys(value.distinct_texts(), None)
    return {name: _dependency(item) for name, item in value.entries().items()}


def _dependency(value: Value) -> DependencyDocument:
    fields = value.fields(keys.DEPENDENCY)
    if "condition" not in fields:
        hint = f"add a condition, one of {', '.join(DependencyCondition)}"
        value.meaning_error("spec.dependency.bad", f"{value.path} has no condition", hint)
    return DependencyDocument(
        condition=fields.read("condition", lambda field: field.choice(DependencyCondition), ""),
        required=fields.read("required", Value.boolean, True),
    )


def _networks(value: Value) -> dict[str, AttachmentDocument | None]:
    if value.is_list():
        return dict.fromkeys(value.distinct_texts(), None)
    return {name: None if item.is_empty() else _attachment(item) for name, item in value.entries().items()}


def _attachment(value: Value) -> AttachmentDocument:
    fields = value.fields(keys.SERVICE_NETWORK)
    return AttachmentDocument(
        aliases=fields.read("aliases", Value.distinct_texts, ()),
        driver_opts=fields.read("driver_opts", Value.options, {}),
        ipv4_address=fields.read("ipv4_address", Value.text, ""),
        ipv6_address=fields.read("ipv6_address", Value.text, ""),
        mac_address=fields.read("mac_address", _mac_address, ""),
    )


def _mac_address(value: Value) -> str:
    """Read a network's `mac_address`. Earlier releases ignored the key, so a value of another type is no error."""
    return value.text() if value.is_text() else ""


def _profiles(value: Value) -> tuple[str, ...]:
    return tuple(item.sound_text(_profile) for item in value.items())


def _profile(text: str) -> str:
    if _PROFILE.fullmatch(text):
        return text
    hint = "use letters, digits, - _ and ."
    raise StackdError("spec.name.bad", f'"{shortened(text)}" is not a valid profile name', hint=hint)


def _pull_policy(value: Value) -> str:
    """Read `pull_policy`, which may also be an interval such as `every_12h`."""
    is_interval = value.is_text() and _PULL_INTERVAL.fullmatch(value.text())
    return value.text() if is_interval else value.choice(_PULL_POLICIES)


def _tmpfs(value: Value) -> tuple[str, ...]:
    """Read the `tmpfs` key: one or more `PATH[:OPTIONS]` strings."""
    items = value.distinct_items() if value.is_list() else [value]
    return tuple(item.sound_text(shorthand.tmpfs) for item in items)
