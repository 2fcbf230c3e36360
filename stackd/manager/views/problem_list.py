"""The cluster's one list of problems, which `stackd status`, the dashboard, notifications and metrics all read.

To report a new kind of problem, write a function that derives it from the cluster state, and add it to `FINDERS`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from stackd.api.views import ACT, KNOW, ProblemView, SourceView, rfc3339
from stackd.base.time import Instant
from stackd.engine.outcome.revisions import FAILURES
from stackd.engine.state.model import Service
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import is_rehearsal_copy
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.hazards.reports import hazard_problems
from stackd.manager.views.images.image_lookups import lookup_problems
from stackd.manager.views.images.pushed_images import pushed_image_problems
from stackd.manager.views.mirrors.problems import MIRROR, mirror_problems
from stackd.manager.views.nodes.disks import disk_problems
from stackd.manager.views.nodes.encryption import encryption_problems
from stackd.manager.views.nodes.members import member_problems
from stackd.manager.views.nodes.network_problems import network_problems
from stackd.manager.views.nodes.outdated_nodes import outdated_node_problems
from stackd.manager.views.nodes.problems import node_problems
from stackd.manager.views.nodes.reboots import reboot_problems
from stackd.manager.views.nodes.unenforced_limits import limit_problems
from stackd.manager.views.overview import Overview, overview_of
from stackd.manager.views.releases.history import hold_problems
from stackd.manager.views.releases.leftovers import failed_revert_problems, revert_problems
from stackd.manager.views.releases.notices import notice_problems
from stackd.manager.views.releases.restores import drill_problems
from stackd.manager.views.remedies import data_rollback_step, fix_after_rollback
from stackd.manager.views.routes.certificates import certificate_problems
from stackd.manager.views.routes.dashboard_host import dashboard_problems
from stackd.manager.views.routes.entry_dns import entry_dns_problems
from stackd.manager.views.routes.ingress import name_problems
from stackd.manager.views.services.auto_restores import AUTO_RESTORE, auto_restore_problems
from stackd.manager.views.services.failures import link_failures
from stackd.manager.views.services.needed_stacks import link_needed_stacks
from stackd.manager.views.services.oom_kills import oom_kill_problems
from stackd.manager.views.services.outages import lead_with_outages
from stackd.manager.views.services.ports import port_problems
from stackd.manager.views.services.problems import Troubles
from stackd.manager.views.services.ready_answers import answer_problems
from stackd.manager.views.services.runs import run_problems
from stackd.manager.views.services.unanswered import with_unanswered_site
from stackd.manager.views.sources.builds import build_problems
from stackd.manager.views.sources.cluster_file import cluster_file_problems
from stackd.manager.views.sources.healing import healing_problems
from stackd.manager.views.sources.new_needs import new_need_problems
from stackd.manager.views.sources.previews import forge_problems, mute_previews
from stackd.manager.views.sources.problems import source_problems
from stackd.manager.views.sources.skipped_tags import skipped_tag_problems
from stackd.manager.views.sources.tokens import token_problems
from stackd.manager.views.sources.webhooks import webhook_problems
from stackd.manager.views.stacks.warnings import stack_problems
from stackd.manager.views.users import user_expiry_problems, user_problems
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.views.volumes.data_problems import data_problems
from stackd.manager.views.volumes.file_conflicts import file_conflict_problems
from stackd.manager.views.volumes.host_groups import split_group_problems
from stackd.manager.views.volumes.layer_files import layer_problems
from stackd.manager.views.volumes.shared_files import split_file_problems
from stackd.manager.views.volumes.volume_options import volume_option_problems

_CAUSES_FIRST = {
    "restore": -1,
    AUTO_RESTORE: -1,
    "volume": 0,
    MIRROR: 0,
    "duplicate-node": 0,
    "node": 0,
    "disk": 0,
    "waiting": 1,
    "unavailable": 1,
}
"""Rank of the kinds of problems that tend to cause others, and are therefore listed above them."""


class Finder(NamedTuple):
    """A pure function that finds one family of problems, given the cluster state and the time. `name` appears in the internal
    error that is reported if it raises.
    """

    name: str
    find: Callable[[View, Instant], Iterable[ProblemView]]


FINDERS = (
    Finder("declared requests", answer_problems),
    Finder("nodes", node_problems),
    Finder("reboots", reboot_problems),
    Finder("global services", lambda view, _now: outdated_node_problems(view)),
    Finder("disks", disk_problems),
    Finder("networks", lambda view, _now: network_problems(view)),
    Finder("encryption", lambda view, _now: encryption_problems(view)),
    Finder("placement", lambda view, _now: split_group_problems(view)),
    Finder("shared files", lambda view, _now: split_file_problems(view, view.services.values())),
    Finder("certificates", certificate_problems),
    Finder("DNS records", entry_dns_problems),
    Finder("the dashboard", lambda view, _now: dashboard_problems(view)),
    Finder("webhooks", lambda view, _now: webhook_problems(view)),
    Finder("release tags", lambda view, _now: skipped_tag_problems(view)),
    Finder("previews", lambda view, _now: forge_problems(view)),
    Finder("tokens", token_problems),
    Finder("memory", oom_kill_problems),
    Finder("limits", lambda view, _now: limit_problems(view)),
    Finder("data", data_problems),
    Finder("automatic restores", auto_restore_problems),
    Finder("mirrors", mirror_problems),
    Finder("members", lambda view, _now: member_problems(view)),
    Finder("volumes", lambda view, _now: volume_option_problems(view)),
    Finder("files from git", lambda view, _now: file_conflict_problems(view)),
    Finder("files outside volumes", lambda view, _now: layer_problems(view)),
    Finder("hazards", lambda view, _now: hazard_problems(view)),
    Finder("backups", backup_problems),
    Finder("rollbacks", lambda view, _now: hold_problems(view)),
    Finder("changes by hand", lambda view, _now: healing_problems(view)),
    Finder("reverts", lambda view, _now: revert_problems(view)),
    Finder("failed reverts", lambda view, _now: failed_revert_problems(view)),
    Finder("notices", notice_problems),
    Finder("drills", drill_problems),
    Finder("new points", lambda view, _now: new_need_problems(view)),
    Finder("images", lambda view, _now: lookup_problems(view)),
    Finder("builds", lambda view, _now: build_problems(view)),
    Finder("pushed images", pushed_image_problems),
    Finder("users", lambda view, _now: user_problems(view)),
    Finder("users' certificates", user_expiry_problems),
    Finder("the cluster file", lambda view, _now: cluster_file_problems(view)),
    Finder("jobs", run_problems),
    Finder("notifications", lambda view, _now: notification_problems(view)),
)


def list_problems(show: ContainedViews, overview: Overview, sources: Sequence[SourceView]) -> tuple[ProblemView, ...]:
    """Return all problems of the cluster, the most urgent first."""
    view, (stacks, services, troubles) = show.view, overview
    found_at = {status.name: rfc3339(status.at) for status in view.source_statuses.values()}
    fixes = {source.name: fix_after_rollback(view, source) for source in view.sources.values()}
    found = (
        *show.part("the problems of host names", lambda: name_problems(view, show.activity, show.now)),
        *show.part("the problems of ports", lambda: port_problems(view, services, show.now)),
        *(one for name, find in FINDERS for one in show.part(f"the problems of {name}", partial(find, view, show.now))),
        *(
            _with_evidence(view, source, one)
            for source in sources
            for one in source_problems(source, found_at.get(source.name), fixes.get(source.name))
        ),
        *_service_problems(show, services, troubles),
        *(one for stack in stacks if stack.warnings for one in stack_problems(stack)),
    )
    problems = [_with_source(view, problem) for problem in found]
    linked = show.part("the causes of problems", lambda: link_failures(view, problems)) or problems
    linked = show.part("the stacks that are needed", lambda: link_needed_stacks(view, linked, show.now)) or linked
    linked = show.part("the routes that are down", lambda: lead_with_outages(view, linked)) or linked
    everything = (*linked, *(_with_source(view, fault) for fault in show.fault_problems(services)))
    # Problems are posted with log lines, and those of a rehearsal may quote data.
    return by_urgency(problem for problem in mute_previews(view, everything) if not is_rehearsal_copy(view, problem.stack))


def current_problems(show: ContainedViews, troubles: Troubles) -> tuple[ProblemView, ...]:
    """Return the problems that `stackd status` lists, for a caller that doesn't need the rest of the status."""
    sources = [show.source(source, (), None) for source in show.view.sources.values()]
    return list_problems(show, overview_of(show, troubles), sources)


def _service_problems(show: ContainedViews, services: Iterable[Service], troubles: Troubles) -> Iterable[ProblemView]:
    own = [(service, show.problem(service, troubles[service.id])) for service in services]
    found = (
        one for service, problem in own for one in with_unanswered_site(show.view, service, problem, show.activity, show.now)
    )
    return show.part("the sites that don't answer", lambda: found) or [problem for _, problem in own if problem]


def _with_source(view: View, problem: ProblemView) -> ProblemView:
    source = problem.source or source_of(view, problem.stack)
    return problem if source == problem.source else msgspec.structs.replace(problem, source=source)


def _with_evidence(view: View, source: SourceView, problem: ProblemView) -> ProblemView:
    """Add the cause and the last log lines of the failed commit to the problem of a git source that was rolled back."""
    if problem.kind != "held" or source.hold is None:
        return problem
    own = [row for row in revisions_of(view, source.name) if row.label == source.hold.commit]
    if not own or own[-1].state not in FAILURES:
        return problem
    problem = problem.with_remedies(*problem.remedies, *(data_rollback_step(view, stack) for stack in own[-1].changed or ()))
    lines = tuple(line for one in own[-1].evidence for line in (f"{one.task}: {one.message}", *one.last_lines))
    return msgspec.structs.replace(problem, why=f"{problem.why}. The cause: {own[-1].message}", evidence=lines)


def by_urgency(problems: Iterable[ProblemView]) -> tuple[ProblemView, ...]:
    """Sort the problems for `stackd status`: those that need action before the informational ones, then likely causes
    before their effects, then the newest first.
    """
    latest_first = sorted(dict.fromkeys(problems), key=lambda one: one.since or "", reverse=True)
    return tuple(sorted(latest_first, key=lambda one: (one.level != ACT, _CAUSES_FIRST.get(one.kind, 2))))


def notification_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning if notifications to the cluster-wide targets cannot be delivered."""
    if view.cluster is not None and view.cluster.notify_error:
        then = "correct the target, then run `stackd cluster notify` to test it"
        what = "cluster-wide notifications are failing"
        yield ProblemView(level=KNOW, kind="news", subject="cluster", what=what, why=view.cluster.notify_error, next=then)
