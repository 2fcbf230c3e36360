"""An application as production will see it: its merged Compose files, and the Dockerfile of each service."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from stackd.gitops.builds.docker_ignore import IGNORE_FILE, ignore_patterns, is_ignored
from stackd.gitops.layout.discovery import StackFile
from stackd.gitops.layout.load_options import override_texts
from stackd.launch.image_contents import Stage, read_stages, stage_named
from stackd.launch.repository import Repository, joined, relative
from stackd.spec.builds.dockerfile import default_name
from stackd.spec.document import BuildDocument, Located, MountDocument, PortDocument, ServiceDocument
from stackd.spec.load import LoadedDocument, load_document
from stackd.spec.load_context import COMPOSE_DIALECT, FileText, LoadContext
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.overlays.profiles import ALL
from stackd.spec.resolve.built_images import builds_in
from stackd.spec.routing.tiers import is_known_store, is_known_worker
from stackd.spec.stack import MountType
from stackd.spec.volumes.host_paths import is_relative
from stackd.spec.yaml.writer import yaml_text

_PROXIES = frozenset({"caddy", "envoy", "haproxy", "httpd", "nginx", "openresty", "traefik"})


@dataclass(slots=True)
class Build:
    """A service's build. `image` is the stage that it runs."""

    context: str
    dockerfile: str
    stages: list[Stage]
    image: Stage

    @classmethod
    def read(cls, repository: Repository, context: str, dockerfile: str, target: str) -> Build:
        """Read a Dockerfile. The last stage runs if it lacks the `target`."""
        stages = read_stages(repository.text(dockerfile)) or [Stage()]
        return cls(context, dockerfile, stages, stage_named(stages, target) or stages[-1])

    def ignore_file(self, repository: Repository) -> str:
        """Return the path of the `.dockerignore` that applies, or that would."""
        own = self.dockerfile + IGNORE_FILE
        return own if repository.has_file(own) else joined(self.context, IGNORE_FILE)

    def ignores(self, repository: Repository, path: str) -> bool:
        return is_ignored(relative(path, self.context), ignore_patterns(repository.tree, [self.ignore_file(repository)]))


@dataclass(slots=True)
class Service:
    """A service under analysis. Each rule records its decisions here for the later ones."""

    document: ServiceDocument
    build: Build | None
    mounts: list[MountDocument]
    routed_ports: set[int] = field(default_factory=set)
    has_public_port: bool = False
    override_ports: list[int] = field(default_factory=list)
    """The TCP ports of the container that are published on the laptop."""
    laptop_ports: tuple[Located[PortDocument], ...] = ()
    """The entries of `ports` on the laptop, by which its programs reach each other."""
    databases: list[str] = field(default_factory=list)
    """The folders in the container that are known to hold SQLite files."""
    laptop_build: Build | None = None
    """The build that the Compose file names, if production has another."""
    has_new_command: bool = False

    @property
    def name(self) -> str:
        return self.document.name

    @property
    def image(self) -> Stage:
        return self.build.image if self.build else Stage(base=self.document.image)

    @property
    def command(self) -> str:
        """Return the entrypoint and the command as one text."""
        entrypoint = " ".join(self.document.entrypoint) or self.image.entrypoint
        return f"{entrypoint} {' '.join(self.document.command) or self.image.command}".strip()

    @property
    def written_ports(self) -> tuple[Located[PortDocument], ...]:
        """Return the entries of `ports`, also those that `x-stackd.public_ports` closes."""
        return (*self.document.ports, *self.document.extension.closed_ports)

    @property
    def variables(self) -> dict[str, str]:
        """Return the program's variables, except for those of its image that a build argument may change."""
        names = [name for name in self.image.environment if name not in self.document.build.args]
        given = {name: value for name, value in self.document.environment.items() if value is not None}
        return {name: self.image.variables[name] for name in names} | given

    @property
    def published_ports(self) -> list[int]:
        """Return the TCP ports of the container that are published."""
        return list(dict.fromkeys(port.value.target for port in self.written_ports if port.value.protocol in ("", "tcp")))

    @property
    def exposed_ports(self) -> list[int]:
        return [int(port) for port in self.document.expose if port.isdecimal()] or self.image.ports

    @property
    def known_ports(self) -> list[int]:
        return self.published_ports or self.exposed_ports

    def target_of(self, published: int) -> int | None:
        """Return the port in the container to which a port of the laptop leads."""
        ports = self.laptop_ports or self.written_ports
        return next((port.value.target for port in ports if published and port.value.published == published), None)

    @property
    def is_store(self) -> bool:
        return is_known_store(self.document) or is_known_store(ServiceDocument(name="", path="", image=self.image.base))

    @property
    def is_worker(self) -> bool:
        return is_known_worker(self.document)

    @property
    def is_proxy(self) -> bool:
        return not _PROXIES.isdisjoint(words(self.image.base.partition(":")[0]))


@dataclass(frozen=True, slots=True)
class FirstLaunch:
    """The facts beyond the repository that a launch has when it decides for the first time."""

    seed: bytes = field(repr=False)
    """The random bytes from which new passwords are made."""
    volumes: frozenset[str] = frozenset()
    """The volumes that the server already has."""
    targets: Mapping[str, str] = field(default_factory=dict)
    """The locations of the cluster's backup targets, by name."""
    has_one_node: bool = True
    why_unlisted: str = ""
    """The reason why `volumes` lacks those of the server's Docker, or "" if it is complete."""


@dataclass(slots=True)
class Application:
    """One stack of a repository. With `is_deployed`, its volumes already hold production's data."""

    repository: Repository
    file: StackFile
    loaded: LoadedDocument
    services: dict[str, Service]
    is_deployed: bool = False
    own_files: tuple[str, ...] = ()
    """The paths at which `repository` has production's variables, before they are encrypted."""
    examples: Mapping[str, str] = field(default_factory=dict)
    """The committed texts whose passwords production must not use, by path."""
    omitted: tuple[Service, ...] = ()
    """The services that an answer has taken out of `services`."""
    first_launch: FirstLaunch | None = None

    @property
    def builds(self) -> list[Build]:
        return [service.build for service in self.services.values() if service.build]

    @property
    def routed(self) -> list[Service]:
        return [service for service in self.services.values() if service.routed_ports]

    @property
    def profiles(self) -> set[str]:
        return {profile for service in self.services.values() for profile in service.document.profiles}

    @property
    def env_like_paths(self) -> list[str]:
        """Return the committed files that may be env files, or their examples."""
        return [path for path in self.repository.files_in("") if "env" in path and "env" in words(posixpath.basename(path))]

    def source_of(self, mount: MountDocument) -> str | None:
        """Return the path in the repository that a mount shows, or None for any other mount."""
        if mount.type != MountType.BIND or not is_relative(mount.source):
            return None
        return joined(self.file.folder, mount.source)

    def start_script(self, service: Service) -> str:
        """Return a service's command, with the committed scripts that it may run."""
        return "\n".join((service.command, *map(self.repository.text, self.scripts_in(service, service.command))))

    def scripts_in(self, service: Service, command: str) -> list[str]:
        """Return the committed files that a command may name: those that a COPY puts there, or else all of that name."""
        build = service.build
        if build is None:
            return []
        sources = {copy.destination: joined(build.context, copy.source) for copy in build.image.copies if not copy.stage}
        paths = []
        names = set()
        for word in command.split():
            source = sources.get(joined(build.image.workdir, word))
            if source and self.repository.has_file(source):
                paths.append(source)
            else:
                names.add(posixpath.basename(word))
        return paths + [path for path in self.repository.files_in(build.context) if posixpath.basename(path) in names]


def load_application(
    repository: Repository, file: StackFile, environment: str = "", overrides: Mapping[str, str] | None = None
) -> Application:
    """Load a stack as far as possible, with these `env_overrides`. Raises StackdError for a missing file or invalid YAML.

    Without `overrides`, production's variables aren't known yet, so the services of all profiles are loaded.
    """
    files = repository.tree.files(file.folder)
    selected = NamedEnvironment(environment)
    context = LoadContext(file.path, file.name, files, {}, dialect=COMPOSE_DIALECT, named_environment=selected)
    if overrides is None:
        context = replace(context, profiles={ALL})
    extension = FileText(yaml_text({"x-stackd": {"env_overrides": overrides or {}}}).encode(), file.path)
    loaded = load_document(files.text(posixpath.basename(file.path)), context, (*override_texts(file, files.text), extension))
    documents = loaded.document.services
    builds = {name: _read_build(repository, file.folder, build) for name, build in builds_in(loaded.document).items()}
    by_image = {documents[name].image: build for name, build in builds.items() if documents[name].image}
    services = {
        name: Service(document, builds.get(name) or by_image.get(document.image), [mount.value for mount in document.volumes])
        for name, document in documents.items()
        if not loaded.sources.scalar(f"{document.path}.x-stackd.based_on")  # the decisions about its service cover it
    }
    return Application(repository, file, loaded, services)


def words(text: str) -> set[str]:
    """Split a name or a command into its words, in lower case."""
    return set(re.findall("[a-z0-9]+", text.lower()))


def _read_build(repository: Repository, folder: str, build: BuildDocument) -> Build:
    context = joined(folder, build.context)
    dockerfile = joined(context, build.dockerfile or default_name(lambda name: repository.has_file(joined(context, name))))
    return Build.read(repository, context, dockerfile, build.target)
