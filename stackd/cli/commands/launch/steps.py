"""The changes that a launch makes, in order. Each step tells from the server or from git whether it is done."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from stackd.api.control.sources import PutSourceRequest
from stackd.cli.commands.launch.access import Access, forget_access
from stackd.cli.commands.launch.backup import backup_steps
from stackd.cli.commands.launch.draft import Draft
from stackd.cli.commands.launch.keys import Keys
from stackd.cli.commands.launch.release import Release
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.launch.surroundings import ACME_EMAIL
from stackd.cli.commands.launch.target import Target
from stackd.cli.commands.sources.builder import put_source, with_first_builder
from stackd.cli.servers.server import MANAGER, STOPPED, admin_name
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.model.cluster_file import RECOVERY
from stackd.gitops.onboarding.stack_needs import allowlist_entries, denied_host_access

Steps = dict[str, Callable[[], None]]
"""The steps that are left to do, by title."""

_SHOWN_COMMITS = 20


def server_steps(target: Target) -> Steps:
    """Return the steps that make the host of `--server` a cluster which this computer can reach."""
    server = target.server
    if server is None:
        return {}
    where = f"on {server.destination}"
    steps: Steps = {}
    if target.state == STOPPED:
        steps[f"start the daemon {where} (`stackd service-unit install`)"] = server.start_daemon
    if target.state != MANAGER:
        steps[f"create a cluster {where} (`stackd cluster init`)"] = server.create_cluster
    if not target.is_connected:
        steps[f"add the admin {admin_name()} {where}, and store a context here"] = target.add_context
    return steps


def replace_credentials(session: Session, source: str, access: Access) -> None:
    """Replace the credentials of a source which already deploys, and nothing else of it."""
    with session.invocation.daemon() as daemon:
        put_source(daemon, PutSourceRequest(name=source, new=False, git=access.url, credentials=access.credentials))
    forget_access(session)
    session.target.run("sync", source)
    session.target.refresh()
    session.source = session.find_source()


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

    def steps(self) -> Steps:
        """Return the steps. The source comes last, so that nothing starts without production's values."""
        session = self.session
        keys = self.keys
        facts = session.target.facts
        paths = list(dict.fromkeys((*self.draft.secrets, *keys.foreign, *self.draft.files)))
        email = session.interview.answers.get(ACME_EMAIL, "")
        unpushed = session.checkout.unpushed()
        has_keys = facts.keys.get("") and facts.keys.get(RECOVERY)
        steps: Steps = {}
        if (self.draft.secrets or keys.foreign) and not has_keys:
            steps[f"create the cluster's key for encrypted files, and keep its recovery key in {keys.path}"] = keys.create
        steps |= backup_steps(session)  # before the commit that names the target, since no later run asks again
        if paths:
            steps[f"write and commit {', '.join(paths)}"] = self._commit
        if email and not facts.acme_email:
            title = f"get certificates for {email}, which accepts the terms of their CA"
            steps[title] = partial(session.target.run, "cluster", "update", "--acme-email", email)
        if self.release.routes and not facts.entry_nodes:
            steps["serve web requests on ports 80 and 443"] = self._open_entry
        if paths or unpushed:
            steps[self._push_title(unpushed)] = session.checkout.push
        if not self._has_source():
            steps[self._source_title()] = self._put_source
        return steps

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
                request = with_first_builder(request, facts.main_node)
            put_source(daemon, request)
        forget_access(session)
