"""Finds the laptop's addresses that a build would put into the files for browsers, and proposes the public ones."""

from __future__ import annotations

import re

from stackd.launch import env_files
from stackd.launch.application import Application, Service
from stackd.launch.build_variables import FOR_BROWSERS
from stackd.launch.findings import Findings, service_edit
from stackd.launch.programs import KEEP
from stackd.launch.routes import routes_of
from stackd.spec.env.dotenv import VARIABLES_FILE

_LOCAL_ADDRESS = re.compile(
    r"((?P<scheme>http|ws)s?://|//)?(localhost|127\.0\.0\.1|\[::1\]|(?<=/)0\.0\.0\.0)(:(?P<port>[0-9]{1,5}))?(?P<path>[/?].*)?"
)
_PLAIN_PATH = re.compile(r"(/[a-z0-9_-]{0,16}){0,4}")
"""A path that can be shown, because it has no token in it."""


def replace_local_addresses(application: Application, findings: Findings) -> None:
    for service in application.services.values():
        if not service.document.build.context:
            continue
        arguments = _arguments(application, service)
        for name, value in arguments.items():
            address = _LOCAL_ADDRESS.fullmatch(value)
            if address and (address["scheme"] or address["port"] or name.startswith(FOR_BROWSERS)):
                _settle_argument(application, service, name, address, findings)


def _arguments(application: Application, service: Service) -> dict[str, str]:
    """Return a build's arguments, with the Dockerfile's defaults for those that browsers get."""
    assert service.build is not None
    supplied = env_files.own_values(application)
    arguments = {}
    for stage in service.build.stages:
        for name in stage.arguments:
            if name.startswith(FOR_BROWSERS) and name not in supplied:
                arguments[name] = stage.variables[name]
    for name, value in service.document.build.args.items():
        if value is None:
            arguments[name] = application.loaded.environment.own.get(name, arguments.get(name, ""))
        else:
            arguments[name] = value
    return arguments


def _settle_argument(application: Application, service: Service, name: str, address: re.Match[str], findings: Findings) -> None:
    key = f"{service.name}.address:{name}"
    cause = f"The build of {service.name} gets {name} with a localhost address, which visitors can't reach"
    port = int(address["port"] or 80)
    owners = [other for other in application.services.values() if other.target_of(port)]
    if any(other.is_store for other in owners):
        return
    public = None
    if len(owners) == 1:
        public = _public_address(owners[0], port, address, findings)
    if public:
        choice = findings.propose_value(key, f"the build argument {name} of {service.name}, in place of localhost", public)
    else:
        if owners and not owners[0].routed_ports:
            cause += f", and {owners[0].name} has no host name"
        choice = findings.ask(key, f"{cause}. Public address, or {KEEP}", KEEP, is_required=False)
        choice.advice = f"{cause}; set it under `build.args`"
    if not choice.answer or choice.answer == KEEP:
        return
    if name in env_files.referenced_names(application) and env_files.own_values(application).get(name) == address[0]:
        choice.variables[VARIABLES_FILE, name] = env_files.quoted(choice.answer)  # a literal would hide each later edit
    else:
        value = choice.answer.replace("$", "$$")
        choice.edits.append(service_edit(service.name, f"build.args.{name}", value, "visitors can't reach localhost"))


def _public_address(owner: Service, port: int, address: re.Match[str], findings: Findings) -> str | None:
    """Return the address that leads through a route to where `address` led on the laptop."""
    path = address["path"] or ""
    is_routed = owner.target_of(port) in owner.routed_ports or (owner.routed_ports and len(owner.published_ports) == 1)
    if not (is_routed and address["scheme"] and _PLAIN_PATH.fullmatch(path)):
        return None
    sites = [route.host + route.path for route in routes_of(owner.document)]
    answers = (finding.answer for finding in findings.items if finding.key == f"{owner.name}.host")
    sites += [site.strip() for answer in answers if answer for site in answer.split(",")]
    for site in sites:
        host, _, prefix = site.partition("/")
        if "*" not in host and path.lstrip("/").startswith(prefix):
            return f"{address['scheme']}s://{host}{path}"
    return None
