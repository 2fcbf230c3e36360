"""Decides whether an application's own proxy stays behind the route, or is replaced by it, and who trusts it."""

from __future__ import annotations

import posixpath
import re

from stackd.launch import env_files
from stackd.launch.application import Application, Service, words
from stackd.launch.findings import Findings, service_edit
from stackd.launch.lifecycle import propose_removal
from stackd.launch.repository import joined, relative

_CONFIGURATION = re.compile(r"Caddyfile|\.(conf|cfg|template|toml|ya?ml)$|nginx")
_TLS = re.compile(r"ssl_certificate\b|SSLEngine on|\bssl crt\b|certificatesResolvers|return 30\d https://\$", re.IGNORECASE)
_PLAIN_LISTENER = re.compile(r"\blisten\s+80\b")
_CADDY_SITE = re.compile(r"^([^\s{}(].*?|\{\$.*\})[ \t]+\{[ \t]*$", re.MULTILINE)
_CADDY_VARIABLE = re.compile(r"\{\$(\w+)(:[^}]*)?\}")
_CERTIFICATE_CLIENTS = re.compile(r"\b(acme\.sh|acme-companion|certbot|letsencrypt)\b")
_TRUSTED_PROXIES = "FORWARDED_ALLOW_IPS"
_PYTHON_SERVER = re.compile(r"\b(gunicorn|uvicorn|fastapi run)\b")
_MAX_FILES = 100


def settle_proxies(application: Application, findings: Findings) -> None:
    """Propose to remove what the cluster's proxy replaces, and make each other proxy serve plain HTTP."""
    for service in list(application.services.values()):
        if _CERTIFICATE_CLIENTS.search(service.image.base) and not service.is_proxy:
            propose_removal(application, service, findings, "the cluster gets the certificates", default=True)
            continue
        if service.is_proxy:
            follows_docker = any(mount.source.endswith("docker.sock") for mount in service.mounts)
            if propose_removal(application, service, findings, "the cluster's proxy replaces it", default=follows_docker):
                continue
        if 443 in service.published_ports or (service.is_proxy and service.published_ports):
            _serve_plain_http(application, service, findings)


def trust_route(application: Application, service: Service, findings: Findings) -> None:
    """Let a program believe `X-Forwarded-Proto`. Otherwise it refuses its own forms, and links to `http://`."""
    name = service.name
    start = application.start_script(service)
    variables = {*service.document.environment, *service.image.variables, *env_files.own_values(application)}
    if not _PYTHON_SERVER.search(start) or _TRUSTED_PROXIES in variables or "--forwarded-allow-ips" in start:
        return
    entrances = [service, *(other for other in application.services.values() if other.is_proxy)]
    can_be_bypassed = any(other.has_public_port or other.document.network_mode for other in entrances)
    edit = service_edit(name, f"environment.{_TRUSTED_PROXIES}", "*", "believe the proxy that a request came over HTTPS")
    text = f"let {name} trust the proxy's headers, so that its forms and redirects work over HTTPS"
    findings.propose(f"{name}.forwarded", text, edit, default=not (can_be_bypassed or application.is_deployed))


def configuration_of(application: Application, service: Service) -> dict[str, str]:
    """Return the web server's files that a service mounts or copies, without their comments, by path."""
    repository = application.repository
    sources = [application.source_of(mount) for mount in service.mounts]
    if service.build:
        sources += [joined(service.build.context, path) for path in service.image.inputs if path != "."]
    paths = [path for source in sources if source for path in repository.files_in(source) or [source]]
    paths = [path for path in paths if _CONFIGURATION.search(path) and repository.has_file(path)]
    return {path: _without_comments(repository.text(path)) for path in paths[:_MAX_FILES]}


def _serve_plain_http(application: Application, service: Service, findings: Findings) -> None:
    name = service.name
    configuration = configuration_of(application, service)
    unsettled = []
    for path, text in configuration.items():
        if "Caddyfile" in path:
            if not _turn_off_caddy_tls(service, text, findings):
                unsettled.append(path)
        elif _TLS.search(text) and not _mount_plain_variant(application, service, path, findings):
            unsettled.append(path)
    if unsettled or (not configuration and 443 in service.published_ports):
        text = (
            f"{name} serves HTTPS itself, but the cluster's proxy needs ports 80 and 443. In "
            f"{', '.join(unsettled) or 'its settings'}, serve the site as plain HTTP on port 80 (nginx: `listen 80`, "
            "Caddy: the address `:80`), and remove the certificates and the redirect to HTTPS."
        )
        if service.is_proxy:
            text += f" If it only forwards requests, pass `--answer {name}.omit=yes` instead."
        findings.obstruct(f"{name}.tls", text)
    for path, text in configuration.items():
        if re.search(r"X-Forwarded-Proto\s+\$scheme", text):
            advice = "set X-Forwarded-Proto to $http_x_forwarded_proto, or the application takes HTTPS requests for HTTP"
            findings.note(f"{name}.scheme:{path}", f"in {path}, {advice}")
        if len(sites := list(dict.fromkeys(re.findall(r"\bserver_name\s+([^\s;]+)", text)))) > 1:
            advice = f"its default site, usually {sites[0]}, gets the visitors unless a server_name has your host name"
            findings.note(f"{name}.sites:{path}", f"{path} has several sites: {advice}")


def _turn_off_caddy_tls(service: Service, caddyfile: str, findings: Findings) -> bool:
    """Return True if Caddy will order no certificate, as it does for every site address that is a bare host name."""
    sites = _CADDY_SITE.findall(caddyfile) or caddyfile.split()[:1]
    secure = [site for site in sites if not re.match(r"http://|:(?!443)|\S+:80$", site)]
    if not secure:
        return True
    variable = _CADDY_VARIABLE.fullmatch(secure[0])
    if variable is None or len(secure) > 1:
        return False
    edit = service_edit(service.name, f"environment.{variable[1]}", ":80", "the route provides HTTPS")
    advice = "trust private addresses as proxies, in Caddy and in the application, so that its links use https"
    findings.note(f"{service.name}.scheme", f"{service.name} is now behind a proxy: {advice}")
    return findings.propose(f"{service.name}.http", f"let {service.name} serve plain HTTP, with {variable[1]}=:80", edit)


def _mount_plain_variant(application: Application, service: Service, path: str, findings: Findings) -> bool:
    """Propose the one file beside a mounted configuration that serves the site without TLS. Return True if it is taken."""
    mount = next((mount for mount in service.mounts if application.source_of(mount) == path), None)
    variants = []
    for other in application.repository.files_in(posixpath.dirname(path)):
        if posixpath.splitext(other)[1] != posixpath.splitext(path)[1] or not words(other) & {"http", "plain", "proxy"}:
            continue
        text = _without_comments(application.repository.text(other))
        if _PLAIN_LISTENER.search(text) and not _TLS.search(text):
            variants.append(other)
    if mount is None or len(variants) != 1:
        return False
    source = relative(variants[0], application.file.folder)
    if not source.startswith(".."):
        source = f"./{source}"
    edit = service_edit(service.name, "volumes", [f"{source}:{mount.target}:ro"], "the route provides HTTPS")
    return findings.propose(f"{service.name}.http", f"let {service.name} serve plain HTTP, with {variants[0]}", edit)


def _without_comments(text: str) -> str:
    return "\n".join(line.partition("#")[0].rstrip() for line in text.splitlines())
