"""The changes that a launch makes, in order. Each step tells from the server or from git whether it is done."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from stackd.api.control.sources import PutSourceRequest
from stackd.cli.commands.launch.access import Access, forget_access
from stackd.cli.commands.launch.draft import Draft
from stackd.cli.commands.launch.keys import Keys
from stackd.cli.commands.launch.release import Release
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.launch.surroundings import ACME_EMAIL
from stackd.cli.commands.launch.target import Target
from stackd.cli.commands.sources.builder import put_source, with_first_builder
from stackd.cli.servers.server import MANAGER, STOPPED, admin_name
from stackd.engine.state.model import ENTRY_LABEL
from stackd.gitops.onboarding.stack_needs import allowlist_entries, denied_host_access

_SHOWN_COMMITS = 20


@dataclass(frozen=True, slots=True)
class Step:
    title: str
    is_done: bool
    run: Callable[[], None]


def server_steps(target: Target) -> list[Step]:
    """Return the steps that make the host of `--server` a cluster which this computer can reach."""
    server = target.server
    if server is None:
        return []
    where = f"on {server.destination}"
    return [
        Step(f"start the daemon {where} (`stackd service-unit install`)", target.state != STOPPED, server.start_daemon),
        Step(f"create a cluster {where} (`stackd cluster init`)", target.state == MANAGER, server.create_cluster),
        Step(f"add the admin {admin_name()} {where}, and store a context here", target.is_connected, target.add_context),
    ]


def access_step(session: Session, source: str, access: Access) -> Step:
    """Return the step that replaces the credentials of a source which already deploys, and nothing else of it."""

    def replace_credentials() -> None:
        with session.invocation.daemon() as daemon:
            put_source(daemon, PutSourceRequest(name=source, new=False, git=access.url, credentials=access.credentials))
        forget_access(session)
        session.target.run("sync", source)
        session.target.refresh()
        session.source = session.find_source()

    return Step(f"let the source {source} read {access.url} with the new credentials", False, replace_credentials)


@dataclass(frozen=True, slots=True)
class DeploymentSteps:
    """The steps from a reachable cluster to a source that follows the repository."""

    session: Session
    draft: Draft
    release: Release
    keys: Keys
    access: Access | None

    @property
    def source_name(self) -> str:
        if self.session.source:
            return self.session.source.name
        taken = {source.name for source in self.session.target.facts.sources}
        name = self.release.name
        while name in taken:
            name += "-app"
        return name

    def steps(self) -> list[Step]:
        """Return the steps. The source comes last, so that nothing starts without production's values."""
        session = self.session
        checkout = session.checkout
        facts = session.target.facts
        paths = list(dict.fromkeys((*self.draft.secrets, *self.keys.foreign, *self.draft.files)))
        email = session.interview.answers.get(ACME_EMAIL, "")
        unpushed = checkout.unpushed()
        return [
            Step(
                f"create the cluster's key for encrypted files, and keep its recovery key in {self.keys.path}",
                self.keys.exist or not (self.draft.secrets or self.keys.foreign),
                self.keys.create,
            ),
            Step(f"write and commit {', '.join(paths)}", not paths, self._commit),
            Step(
                f"get certificates for {email}, which accepts the terms of their CA",
                bool(facts.acme_email) or not email,
                lambda: session.target.run("cluster", "update", "--acme-email", email),
            ),
            Step(
                "serve web requests on ports 80 and 443", bool(facts.entry_nodes) or not self.release.routes, self._open_entry
            ),
            Step(self._push_title(unpushed), not (paths or unpushed), checkout.push),
            Step(self._source_title(), self._has_source(), self._put_source),
        ]

    def _commit(self) -> None:
        checkout = self.session.checkout
        files = self.keys.encrypt(self.draft)
        files |= {path: data for path, data in self.draft.files.items() if path not in files}
        checkout.remember_cluster(self.session.target.facts.id)
        checkout.commit(files)
        for path in files:
            self.session.typed.forget(path)

    def _open_entry(self) -> None:
        request = UpdateNodeRequest(name=self.session.target.facts.main_node.id, labels={ENTRY_LABEL: "on"})
        with self.session.invocation.daemon() as daemon:
            daemon.call(UPDATE_NODE, request)

    def _push_title(self, unpushed: list[str]) -> str:
        title = f"push {self.session.checkout.branch} to {self.session.checkout.remote}"
        if not unpushed:
            return title
        lines = [f"{title}, with these unpushed commits:", *unpushed[:_SHOWN_COMMITS]]
        if len(unpushed) > _SHOWN_COMMITS:
            lines.append(f"and {len(unpushed) - _SHOWN_COMMITS} more")
        return "\n      ".join(lines)

    def _source_title(self) -> str:
        verb = "build and deploy" if self.release.stack.source_builds else "deploy"
        title = f"let the source {self.source_name} {verb} each push to {self.session.checkout.branch}"
        if self.access:
            title += f" of {self.access.url}"
        if entries := self._host_access():
            title += f", with access to {', '.join(entries)}"
        return title

    def _has_source(self) -> bool:
        source = self.session.source
        if source is None:
            return False
        if self.session.is_deployed:
            return True
        lacks_builder = self.release.stack.source_builds and not source.builder
        return source.environment == self.session.environment and not (self.access or lacks_builder or self._host_access())

    def _host_access(self) -> tuple[str, ...]:
        return allowlist_entries(denied_host_access(self.release.stack.spec, self.session.target.facts.allowed))

    def _put_source(self) -> None:
        session = self.session
        facts = session.target.facts
        request = PutSourceRequest(
            name=self.source_name, new=session.source is None, ref=session.checkout.branch, environment=session.environment
        )
        if self.access:
            request = replace(request, git=self.access.url, credentials=self.access.credentials)
        if entries := self._host_access():
            request = replace(request, allowed=(*facts.allowed, *entries))
        with session.invocation.daemon() as daemon:
            if self.release.stack.source_builds and not (session.source and session.source.builder):
                request = with_first_builder(daemon, request, facts.main_node)
            put_source(daemon, request)
        forget_access(session)
