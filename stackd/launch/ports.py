"""Settles which ports are public. A port is closed unless the user chooses it, or it is in use already."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.gitops.reader import StackReader
from stackd.launch.application import Application, Service, load_application
from stackd.launch.files import overlay_path
from stackd.launch.findings import NONE, Edit, Findings, bad_answer, service_edit
from stackd.launch.sites import PROXY_PORTS, SITE
from stackd.spec.document import PortDocument, ServiceDocument
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.overlays.public_ports import is_loopback, uses_host_network
from stackd.spec.syntax.port_ranges import ranges_of, target_of

PUBLIC_PORTS = "public_ports"
OWN_PORTS = "ports"

_KEY_PATH = ("x-stackd", PUBLIC_PORTS)


@dataclass(frozen=True, slots=True)
class _PortChoice:
    """The ports that one answer closes: those with one number in the container, or with a written range of them."""

    service: Service
    ports: list[PortDocument]

    @property
    def targets(self) -> list[int]:
        return sorted({port.target for port in self.ports})

    @property
    def key(self) -> str:
        return f"{self.service.name}.close:{_span(self.targets)}"

    @property
    def name(self) -> str:
        return f"{self.service.name}:{_span(self.targets)}"

    @property
    def entries(self) -> list[str]:
        """Return the lines of the key that open these ports. Loopback ports need none."""
        targets = (target_of(port) for port in self.ports if not is_loopback(port))
        return [f"{self.service.name}:{ports}" for ports in ranges_of(targets)]

    @property
    def is_routed(self) -> bool:
        routed = self.service.routed_ports
        return bool(routed) and self.targets[0] in {*routed, 443}


def choose_public_ports(application: Application, findings: Findings) -> None:
    """Propose `x-stackd.public_ports`, and settle each port that it doesn't list yet."""
    stack = application.loaded.document
    choices: list[_PortChoice] = []
    for name, service in application.services.items():
        if uses_host_network(service.document, stack):
            service.has_public_port = True
            text = f"{name} uses the host's network, so only your firewall can close its ports; give it `ports` instead"
            findings.note(f"{name}.network", text)
        choices += _choices_of(service, findings)
    has_key = stack.extension.public_ports is not None
    own: set[str] = set()
    if not has_key:
        own = _ask_for_own_ports(application, choices, findings)
        text = "publish only the chosen ports, so that one that is added later stays closed"
        edits = [Edit(_KEY_PATH, [], "only these are public, each as `- SERVICE:PORT`")]
        if elsewhere := _open_elsewhere(application):
            edits.append(Edit(_KEY_PATH, elsewhere, "open in another environment"))
        has_key = findings.propose(PUBLIC_PORTS, text, *edits)
    for choice in choices:
        is_wanted = choice.name in own or _is_in_use(application, choice)
        if not _is_listed(choice) or findings.is_answered(choice.key):
            is_closed = _propose_closing(choice, findings, has_key=has_key, default=not is_wanted)
            if is_closed:
                continue
        choice.service.has_public_port = True
        _check_clash(application, choice, findings)


def _choices_of(service: Service, findings: Findings) -> Iterator[_PortChoice]:
    by_target: dict[int, list[PortDocument]] = {}
    lines: dict[int, int] = {}
    for port in service.written_ports:
        by_target.setdefault(port.value.target, []).append(port.value)
        lines.setdefault(port.value.target, id(port.node))
    by_line: dict[int, list[PortDocument]] = {}
    for target, ports in by_target.items():
        single = _PortChoice(service, ports)
        if single.is_routed or findings.is_answered(single.key):
            yield single
        elif single.entries:
            by_line.setdefault(lines[target], []).extend(ports)
    for ports in by_line.values():
        yield _PortChoice(service, ports)


def _ask_for_own_ports(application: Application, choices: list[_PortChoice], findings: Findings) -> set[str]:
    """Ask for the public ports of a new application without a route, which nobody could reach otherwise."""
    may_get_route = any(item.blocks and item.key.rpartition(".")[2] in (SITE, "host", "port") for item in findings.items)
    if may_get_route or application.routed or application.is_deployed or _is_launched(application):
        return set()
    names = [choice.name for choice in choices if not findings.is_answered(choice.key)]
    if not names:
        return set()
    text = f"Which ports are the application's own, and open to the internet? Any of {','.join(names)}, or {NONE}"
    question = findings.ask(OWN_PORTS, text)
    if question.answer is None or question.answer == NONE:
        return set()
    chosen = set(question.answer.replace(",", " ").split())
    if not chosen <= {choice.name for choice in choices}:
        raise bad_answer(question, f"give any of {','.join(names)}, or {NONE}")
    return chosen


def _is_in_use(application: Application, choice: _PortChoice) -> bool:
    """Return True if a port is open on the server, where clients may depend on it."""
    if choice.service.document.extension.public_ports is not None and choice.entries:
        return _is_listed(choice)
    if _is_launched(application):
        return True
    return application.is_deployed and not choice.is_routed and not choice.service.is_store


def _open_elsewhere(application: Application) -> list[str]:
    """Return the entries for the ports that only other environments publish, since the key reaches those too."""
    if not application.is_deployed and not _is_launched(application):
        return []
    targets: dict[str, set[tuple[str, int]]] = {}
    for other in _environments_of(application):
        for name, service in other.services.items():
            targets.setdefault(name, set()).update(_open_targets(service.document))
    for name, document in application.loaded.document.services.items():
        targets.get(name, set()).difference_update(_open_targets(document))
    return [f"{name}:{ports}" for name in sorted(targets) for ports in ranges_of(targets[name])]


def _environments_of(application: Application) -> Iterator[Application]:
    """Load the stack for each other environment."""
    repository = application.repository
    for name in repository.settings.environments:
        if name == application.loaded.around.named_environment.name:
            continue
        found = StackReader({}, named_environment=NamedEnvironment(name)).read(repository.tree, application.file.name)
        for file in found.files:
            if file.path == application.file.path:
                with suppress(StackdError):  # a file that can't be read deploys nothing
                    yield load_application(repository, file, name, {})


def _open_targets(service: ServiceDocument) -> set[tuple[str, int]]:
    return {target_of(port.value) for port in service.ports if not is_loopback(port.value)}


def _is_listed(choice: _PortChoice) -> bool:
    document = choice.service.document
    if document.extension.public_ports is None:
        return False
    published = {port.value for port in document.ports if not is_loopback(port.value)}
    return not published.isdisjoint(choice.ports)


def _propose_closing(choice: _PortChoice, findings: Findings, *, has_key: bool, default: bool) -> bool:
    """Return True if the ports get closed. Where the key doesn't do that, `omit` does."""
    name = choice.service.name
    if not default:
        reason = "otherwise it is open to the internet"
    elif choice.is_routed:
        reason = "the route replaces it"
    else:
        reason = "only the other services reach it"
    shown = _span(sorted({port.published or port.target for port in choice.ports}))
    is_closed = findings.propose(choice.key, f"close port {shown} of {name}: {reason}", default=default)
    finding = findings.items[-1]
    is_listed = _is_listed(choice)
    is_beyond_key = is_listed or (choice.is_routed and any(map(is_loopback, choice.ports)))
    if is_closed and (is_beyond_key or not has_key):
        finding.edits.append(service_edit(name, "x-stackd.omit.ports", choice.targets, "it stays private"))
    elif not is_closed and has_key and not is_listed and choice.entries:
        finding.edits.append(Edit(_KEY_PATH, choice.entries, "open to the internet"))
    elif is_closed and not choice.is_routed:
        lines = " and ".join(f"`- {entry}`" for entry in choice.entries)
        finding.advice = f"x-stackd.public_ports closes port {shown} of {name}, unless it has the line {lines}"
    return is_closed


def _check_clash(application: Application, choice: _PortChoice, findings: Findings) -> None:
    name = choice.service.name
    for port in choice.ports:
        if port.published in PROXY_PORTS and application.routed:
            text = f"{name} publishes port {port.published}, which the cluster's proxy needs. Give it a route, or close it."
            findings.obstruct(f"{name}.clash:{port.target}", text, f"pass `--answer {choice.key}=yes`")
            return


def _is_launched(application: Application) -> bool:
    return overlay_path(application.file) in application.file.paths


def _span(numbers: list[int]) -> str:
    if len(numbers) == 1:
        return str(numbers[0])
    return f"{numbers[0]}-{numbers[-1]}"
