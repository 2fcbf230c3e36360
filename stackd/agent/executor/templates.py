"""Expands a task's templates and generic resources with values that only its node knows.

As in Swarm, these are Go templates (semantics 25). They are expanded in environment values, the hostname, mounts (including
volume labels and driver options), and configs and secrets with `template_driver: golang`. The image, command and labels are not
expanded. Pure: the only inputs are the task's assignment and the node's description.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, replace

import msgspec

from stackd.agent.executor.base import TaskContext, with_container
from stackd.agent.executor.secret_variables import with_secret_variables
from stackd.base.errors import Retry, TaskFault
from stackd.base.records import Pairs
from stackd.engine.state.services.template_values import TaskIdentity, template_values
from stackd.engine.state.values import NodeDescription
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.env_file import assignments
from stackd.spec.load_context import COMPOSE_FORMAT, FileText
from stackd.spec.stack import SECRETS_FOLDER, FileRef, GenericResource, Mount
from stackd.spec.template import FUNCTIONS, Function, TemplateError, parse, render
from stackd.spec.template.functions import Value

TEMPLATE_DRIVER = "golang"
"""The only supported `template_driver`."""


@dataclass(frozen=True, slots=True)
class RenderedFile:
    """The content of a config or secret for one task. If `secret` is set, it contains secret data and must never reach a
    disk.
    """

    data: bytes
    secret: bool


def expand_templates(context: TaskContext, node: NodeDescription, *, port: int = 0) -> TaskContext:
    """Return the task with its templates expanded for this node. Raises TaskFault if a template is invalid.

    `port` overrides `.Task.Port`, which defaults to the target of the first published port.
    """
    container = context.spec.container
    values = _values(context, node, port)
    files = _TemplateFunctions(context)
    env = tuple(_expand_env_entry(item, values, files) for item in container.env)
    filled = msgspec.structs.replace(
        container,
        env=(*env, *_resource_variables(context.assignment.generic)),
        hostname=_expand(container.hostname, values, "hostname"),
        mounts=tuple(_mount(mount, values) for mount in container.mounts),
    )
    context = replace(context, variables=tuple(ref for ref in container.secrets if ref.variable))
    return with_container(context, with_secret_variables(filled, context.files))


def expand_mount(mount: Mount, context: TaskContext, node: NodeDescription) -> Mount:
    """Return one mount of a task with its templates expanded. Raises TaskFault if a template is invalid."""
    return _mount(mount, _values(context, node))


def render_file(context: TaskContext, ref: FileRef, node: NodeDescription) -> RenderedFile | None:
    """Return the content of a config or secret for a task, with the file's template rendered if it has one. Return None if the
    manager hasn't sent all the files that this needs yet.

    The task's own templates must already be expanded. Raises TaskFault if the file's template is invalid.
    """
    container = context.spec.container
    data = context.files.get(ref.digest)
    secret = ref in container.secrets
    if data is None:
        return None
    if not ref.template:
        return RenderedFile(data, secret)
    if ref.template != TEMPLATE_DRIVER:
        raise TaskFault("agent.template", f"{ref.source}: unknown template driver {ref.template}")
    files = _TemplateFunctions(context)
    try:
        text = render(parse(_text(data), files.functions.keys()), _values(context, node), files.functions)
    except _ContentMissing:
        return None
    except TemplateError as error:
        reason = "cannot expand the template" if secret else str(error)  # the error might quote the secret
        raise TaskFault("agent.template", f"{ref.source}: {reason}") from error
    return RenderedFile(text.encode("utf-8", "surrogateescape"), secret or files.used_secret)


class _ContentMissing(Exception):
    """A template refers to a config or secret whose content hasn't arrived yet."""


class _UnknownError(TemplateError):
    """A template refers to something that the task doesn't have. The message never quotes secret content."""


class _TemplateFunctions:
    """The template functions that read a task's own environment, configs and secrets.

    Files are named by their target in the stack file: either a path, or a name in the default directory for configs or secrets.
    """

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self._env = dict(_name_and_value(item) for item in context.spec.container.env)
        self.used_secret = False
        self.functions: Mapping[str, Function] = {
            **FUNCTIONS,
            "env": self._variable,
            "config": self._config,
            "secret": self._secret,
        }

    @property
    def env_functions(self) -> Mapping[str, Function]:
        """Return the template functions for environment values. These exclude `env`, because the environment isn't built
        yet.
        """
        return {**FUNCTIONS, "config": self._config, "secret": self._secret_value, "variable": self._variable_in}

    def _secret_value(self, target: Value) -> str:
        """Return a secret without the trailing newline that editors add."""
        return self._secret(target).removesuffix("\n").removesuffix("\r")

    def _variable_in(self, target: Value, name: Value, syntax: Value = "") -> str:
        """Return one variable from a secret that is a decrypted env file. The value is literal, except for escaped newlines,
        unless `syntax` is `compose`.
        """
        if syntax == COMPOSE_FORMAT:
            found = dotenv.parse(
                FileText(self._secret(target).encode(errors="surrogateescape"), ""), {}, Problems(), as_compose=True
            )
            if name not in found:
                raise _UnknownError("the secret has no such variable, or its line is not valid Compose syntax")
            return found[str(name)]
        for _, known, value in assignments(self._secret(target)):
            if value is not None and known == name:
                return str(value.replace("\\n", "\n"))
        raise _UnknownError("the secret has no such variable")

    def _variable(self, name: Value) -> str:
        value = self._env.get(name, "") if isinstance(name, str) else ""
        self.used_secret = self.used_secret or self._has_secret(value)
        return value

    def _has_secret(self, value: str) -> bool:
        """Return True if an environment value may come from a secret, in whole or in part."""
        refs = (*self._context.spec.container.secrets, *self._context.variables)
        texts = [_text(data).strip() for ref in refs if (data := self._context.files.get(ref.digest))]
        return bool(value) and any(value in text or (text and text in value) for text in texts)

    def _config(self, target: Value) -> str:
        return self._text(self._context.spec.container.configs, "config", "/", target)

    def _secret(self, target: Value) -> str:
        self.used_secret = True
        return self._text(self._context.spec.container.secrets, "secret", SECRETS_FOLDER, target)

    def _text(self, refs: tuple[FileRef, ...], kind: str, folder: str, target: Value) -> str:
        """Return the raw content of a config or secret. Templates inside it are not expanded."""
        path = posixpath.join(folder, target) if isinstance(target, str) else ""
        ref = next((ref for ref in refs if ref.target in (target, path)), None)
        if ref is None:
            raise _UnknownError(f"the task has no {kind} with this target path")
        data = self._context.files.get(ref.digest)
        if data is None:
            raise _ContentMissing
        return _text(data)


def _text(data: bytes) -> str:
    """Decode bytes as UTF-8 with surrogate escapes, so that invalid bytes survive a round trip."""
    return data.decode("utf-8", "surrogateescape")


def _values(context: TaskContext, node: NodeDescription, port: int = 0) -> Mapping[str, Value]:
    task, ports = context.assignment, context.spec.ports
    identity = TaskIdentity(task.id, task.slot, task.node_id, task.service_id, task.service, task.service_labels)
    return template_values(identity, node, (port or ports[0].target) if ports else 0)


def _expand(text: str, values: Mapping[str, Value], where: str) -> str:
    if "{{" not in text:
        return text
    try:
        return render(parse(text), values)
    except TemplateError as error:
        raise TaskFault("agent.template", f"{where}: {error}") from error


def _expand_env_entry(item: str, values: Mapping[str, Value], files: _TemplateFunctions) -> str:
    """Expand the value of a `NAME=value` environment entry, and leave the name as it is."""
    name, sign, value = item.partition("=")
    if "{{" not in value:
        return item
    try:
        return f"{name}{sign}{render(parse(value, files.env_functions.keys()), values, files.env_functions)}"
    except _ContentMissing:
        raise TaskFault(
            "agent.template", f"{name}: waiting for the secret that this variable uses", retry=Retry.LATER
        ) from None
    except TemplateError as error:
        may_quote = files.used_secret and not isinstance(error, _UnknownError)
        reason = "cannot expand the template" if may_quote else str(error)
        raise TaskFault("agent.template", f"{name}: {reason}") from error


def _mount(mount: Mount, values: Mapping[str, Value]) -> Mount:
    where = f"the mount at {mount.target}"
    return msgspec.structs.replace(
        mount,
        source=_expand(mount.source, values, where),
        target=_expand(mount.target, values, where),
        labels=_pairs(mount.labels, values, where),
        driver_options=_pairs(mount.driver_options, values, where),
    )


def _pairs(pairs: Pairs, values: Mapping[str, Value], where: str) -> Pairs:
    return tuple((key, _expand(value, values, where)) for key, value in pairs)


def _name_and_value(item: str) -> tuple[str, str]:
    name, _, value = item.partition("=")
    return name, value


def _resource_variables(given: tuple[GenericResource, ...]) -> tuple[str, ...]:
    """Return the environment variables that list a task's generic resources (semantics 18)."""
    return tuple(
        f"DOCKER_RESOURCE_{resource.kind.upper()}={','.join(resource.names) if resource.names else resource.amount}"
        for resource in given
    )
