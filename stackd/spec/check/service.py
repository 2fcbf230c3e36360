"""Checks one service for conflicting settings and for settings that no task could run with."""

from __future__ import annotations

import re

from stackd.base.errors import StackdError
from stackd.base.time import MILLISECOND
from stackd.spec import templating
from stackd.spec.check.template import check_template
from stackd.spec.deploy import GLOBAL_MODES, JOB_MODES, limits_of, mode_of, reservations_of, service_nano_cpus, settings_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import (
    AmountsDocument,
    BuildDocument,
    HealthcheckDocument,
    Located,
    PlacementDocument,
    ServiceDocument,
)
from stackd.spec.nodes import shortened
from stackd.spec.plain.table import unconfirmed_keys
from stackd.spec.stack import SECRETS_FOLDER, ServiceMode, UpdateOrder
from stackd.spec.syntax import constraints, mounts
from stackd.spec.syntax.constraints import Attribute


def check_service(service: ServiceDocument, problems: PathProblems) -> None:
    """Check the keys of one service."""
    checker = _Checker(service, problems)
    checker.check_image()
    checker.check_mode()
    checker.check_update()
    checker.check_max_replicas_per_node()
    checker.check_resources()
    checker.check_synonyms()
    checker.check_confirmations()
    if service.healthcheck is not None:
        checker.check_healthcheck(service.healthcheck)
    checker.check_targets()
    checker.check_templates()
    checker.check_command_arguments()
    checker.check_desktop_host()


class _Checker:
    def __init__(self, service: ServiceDocument, problems: PathProblems) -> None:
        self._service = service
        self._problems = problems
        self._path = service.path

    def check_image(self) -> None:
        if not self._service.image:
            is_built = self._service.build != BuildDocument()
            hint = (
                "set `build: true` in the .stackd.yaml of a git source, use `stackd apply --build`, or set image:"
                if is_built
                else "set image: to the image that the service should run"
            )
            if not is_built and (file := self._problems.overriding_file(self._path)):
                hint = f"if you have renamed or removed {self._service.name}, do the same in {file}; otherwise {hint}"
            self._problems.key_error("spec.image.missing", f"{self._path} has no image", self._path, hint)

        if self._service.pull_policy == "build":
            at, hint = f"{self._path}.pull_policy", "remove the key, or build with `build: true` or `stackd apply --build`"
            self._problems.error("spec.value.choice", f"{at} is build, but nothing builds this image", at, hint)

    def check_confirmations(self) -> None:
        for name in unconfirmed_keys(self._service):
            path, hint = f"{self._path}.{name}", f"add `x-stackd: {{confirm: [{name}]}}` to the service"
            self._problems.key_warning("spec.key.ignored", f"{path} has no effect unless it is confirmed", path, hint)

    def check_mode(self) -> None:
        deploy, mode = self._service.deploy, mode_of(self._service)
        if mode in GLOBAL_MODES and (deploy.replicas is not None or self._service.scale is not None):
            hint = f"a global service runs one task per node; remove replicas or mode: {mode}"
            message = f"replicas cannot be set for a {mode.replace('-', ' ')} service"
            self._problems.key_error("spec.deploy.mode", message, f"{self._path}.deploy.replicas", hint)
        for name in ("update_config", "rollback_config"):
            if mode in JOB_MODES and getattr(deploy, name) is not None:
                path = f"{self._path}.deploy.{name}"
                message = f"{path} has no effect: jobs are rerun, not updated"
                self._problems.key_warning("spec.key.ignored", message, path, "remove it")
        if self._service.extension.run and mode not in JOB_MODES:
            path = f"{self._path}.x-stackd.run"
            message = f"{path} has no effect: the service is not a job"
            self._problems.key_warning(
                "spec.key.ignored", message, path, "remove x-stackd.run, or set deploy.mode: replicated-job"
            )

    def check_update(self) -> None:
        """Warn if an update would stop all replicas at once, which defeats the purpose of having several."""
        item = self._service.deploy.update_config
        if item is None or item.parallelism in (None, 1):
            return
        settings = settings_of(self._service)
        if settings.update.order is UpdateOrder.START_FIRST:
            return
        at_once = item.parallelism or settings.replicas
        if 1 < settings.replicas <= at_once and mode_of(self._service) not in JOB_MODES:
            path = f"{self._path}.deploy.update_config.parallelism"
            message = f"{path}: an update stops all {settings.replicas} tasks at once"
            other_way = "" if self._service.volumes else ", or use order: start-first"
            hint = f"set parallelism to at most {settings.replicas - 1}{other_way}"
            self._problems.warning("spec.update.outage", message, path, hint)

    def check_max_replicas_per_node(self) -> None:
        """Warn if a service pinned to one node has no room there for its replicas or for a start-first update."""
        placement = self._service.deploy.placement
        max_per_node, path = placement.max_replicas_per_node, f"{self._path}.deploy"
        if not max_per_node or mode_of(self._service) is not ServiceMode.REPLICATED or not _is_pinned(placement):
            return
        settings = settings_of(self._service)
        if settings.replicas > max_per_node:
            message = (
                f"{path}: the constraints match only one node, which can run {max_per_node} of the {settings.replicas} tasks"
            )
            self._problems.warning("spec.placement.room", message, f"{path}.replicas", "increase max_replicas_per_node")
        elif settings.replicas == max_per_node and settings.update.order is UpdateOrder.START_FIRST:
            message = f"{path}: the constraints match only one node, which has no room for a new task during an update"
            hint = "use order: stop-first, or increase max_replicas_per_node"
            self._problems.warning("spec.placement.room", message, f"{path}.update_config.order", hint)

    def check_resources(self) -> None:
        limits, reserved = limits_of(self._service), reservations_of(self._service)
        path = f"{self._path}.deploy.resources"
        for name, limit, amount in (
            ("cpus", limits.nano_cpus, reserved.nano_cpus),
            ("memory", limits.memory_bytes, reserved.memory_bytes),
        ):
            if limit and amount > limit:
                message = f"{path}: the {name} reservation exceeds the limit"
                self._problems.key_error("spec.resources.exceeded", message, path, "raise the limit or lower the reservation")
        swap = limits.memory_swap_bytes
        if swap and (not limits.memory_bytes or 0 < swap < limits.memory_bytes):
            at, hint = (
                f"{self._path}.memswap_limit",
                "memswap_limit covers memory and swap together: set mem_limit to at most that size",
            )
            self._problems.error("spec.resources.conflict", f"{at} needs a memory limit of the same size or smaller", at, hint)

    def check_synonyms(self) -> None:
        """Report service-level keys, such as `mem_limit`, that contradict the key under `deploy` with the same meaning."""
        service, deploy = self._service, self._service.deploy
        limits, reserved = deploy.resources.limits or AmountsDocument(), deploy.resources.reservations or AmountsDocument()
        cpus = limits_of(service).nano_cpus if limits.cpus else 0
        for name, value, other_name, other in (
            ("pids_limit", service.pids_limit or None, "resources.limits.pids", limits.pids or None),
            ("mem_limit", service.mem_limit or None, "resources.limits.memory", limits.memory or None),
            ("mem_reservation", service.mem_reservation or None, "resources.reservations.memory", reserved.memory or None),
            (
                "cpus" if service.cpus else "cpu_quota",
                service_nano_cpus(service) or None,
                "resources.limits.cpus",
                cpus or None,
            ),
            ("scale", service.scale, "replicas", deploy.replicas),
        ):
            if value is not None and other is not None and value != other:
                message = f"{self._path}.{name} conflicts with {self._path}.deploy.{other_name}"
                self._problems.error("spec.resources.conflict", message, f"{self._path}.{name}", "remove one of the two keys")

    def check_healthcheck(self, item: HealthcheckDocument) -> None:
        """Validate `healthcheck`. Docker Engine rejects durations below 1 ms, except 0 for the default (semantics 27)."""
        path = f"{self._path}.healthcheck"
        for name in ("interval", "timeout", "start_period", "start_interval"):
            if 0 < (getattr(item, name) or 0) < MILLISECOND:
                at = f"{path}.{name}"
                self._problems.error("spec.value.range", f"{at} must be at least 1ms", at, "use 0s for the default")

    def check_targets(self) -> None:
        """Report mounts, configs and secrets that have the same target path in the container."""
        seen: dict[str, str] = {}
        for item, target in self._targets():
            if target in seen:
                message = f"{item.path}: the target {target} is already used by {seen[target]}"
                self._problems.error_at("spec.mount.duplicate", message, item, "use a different target")
            seen.setdefault(target, item.path)

    def _targets(self) -> list[tuple[Located[object], str]]:
        service = self._service
        named: list[tuple[Located[object], str]] = [(item, item.value.target) for item in service.volumes]
        named += [(item, _absolute_target("/", item.value.target or item.value.source)) for item in service.configs]
        named += [(item, _absolute_target(SECRETS_FOLDER, item.value.target or item.value.source)) for item in service.secrets]
        targets = [(item, normal) for item, target in named if (normal := _normal(target))]
        taken = {target for _, target in targets}
        for index, text in enumerate(service.tmpfs):
            path = f"{self._path}.tmpfs.{index}"
            if (target := _normal(text.partition(":")[0])) in taken and target:
                self._problems.error(
                    "spec.mount.duplicate", f"{path}: the target {target} is already in use", path, "use a different target"
                )
        return targets

    def check_templates(self) -> None:
        """Report invalid Go templates, such as a misspelled `{{.Node.ID}}`, in a service's environment values, hostname and
        mounts (semantics 25).
        """
        check_template(self._service.hostname, f"{self._path}.hostname", self._problems)
        for name, value in self._service.environment.items():
            check_template(value or "", f"{self._path}.environment.{name}", self._problems, files=True)
        for item in self._service.volumes:
            try:
                templating.check_setting(item.value.source)
                templating.check_setting(item.value.target)
            except StackdError as error:
                self._problems.error_at(error.code, f"{item.path}: {error.message}", item, error.hint)

    def check_command_arguments(self) -> None:
        """Warn about a command in list form whose arguments are probably split incorrectly."""
        test = self._service.healthcheck.test if self._service.healthcheck else ()
        commands = {"entrypoint": self._service.entrypoint, "healthcheck.test": test[1:] if test[:1] == ("CMD",) else ()}
        if not self._service.entrypoint:
            commands["command"] = self._service.command
        for name, args in commands.items():
            path = f"{self._path}.{name}"
            if args and _LINE.fullmatch(args[0]):
                message = f'{path}: "{shortened(args[0])}" is treated as a single argument, including its spaces'
                hint = "make each argument a list item, or write the command as a string"
                self._problems.warning("spec.command.word", message, path, hint)
            elif _ignores_arguments(args):
                message = f'{path}: the shell runs only "{shortened(args[2])}" and ignores the remaining arguments'
                self._problems.warning(
                    "spec.command.word", message, path, "pass the whole command as a single argument after -c"
                )

    def check_desktop_host(self) -> None:
        """Warn if the service addresses its host by the name that only Docker Desktop defines."""
        service = self._service
        if ":" in service.network_mode or any(host.startswith(f"{_DESKTOP_HOST}:") for host in service.extra_hosts):
            return  # with `network_mode: service:NAME`, the other service has the `extra_hosts`
        values = (*service.environment.values(), *(service.command or ()), *(service.entrypoint or ()))
        if any(_DESKTOP_HOST in value for value in values if value):
            message = f"{self._path} uses {_DESKTOP_HOST}, which a server doesn't resolve"
            hint = (
                f'add `extra_hosts: ["{_DESKTOP_HOST}:host-gateway"]`, and open the port in the host\'s firewall, as with '
                "`ufw allow in on docker0 to any port PORT`"
            )
            self._problems.key_warning("spec.host.desktop", message, self._path, hint)


_DESKTOP_HOST = "host.docker.internal"

_LINE = re.compile(r"[\w./-]+\s+\S.*", re.DOTALL)
"""Matches a program name followed by arguments."""

_SHELLS = frozenset({"sh", "bash", "ash", "dash", "zsh"})


def _ignores_arguments(args: tuple[str, ...]) -> bool:
    """Return True for `sh -c WORD ARG...`, where the shell only puts the extra arguments in $0, $1 and so on."""
    is_shell = len(args) > 3 and args[0].rpartition("/")[2] in _SHELLS and args[1] == "-c"
    return is_shell and re.fullmatch(r"[\w./-]+", args[2]) is not None


def _is_pinned(placement: PlacementDocument) -> bool:
    """Return True if the constraints match at most one node."""
    pinning = (f"{Attribute.NODE_ID} == ", f"{Attribute.HOSTNAME} == ")
    return any(constraints.canonical(text).startswith(pinning) for text in placement.constraints)


def _absolute_target(folder: str, target: str) -> str:
    return target if target.startswith("/") else f"{folder}/{target}"


def _normal(target: str) -> str:
    """Return the normalized path of a mount inside the container, or "" if it is invalid. The parser has already reported
    invalid paths.
    """
    try:
        return mounts.mount_target(target)
    except StackdError:
        return ""
