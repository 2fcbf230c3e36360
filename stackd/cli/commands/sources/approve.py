"""`stackd approve`: approve a commit for deployment."""

from __future__ import annotations

import contextlib

import click

from stackd.api.control.builders import HOTFIX_IS_BUILDING, HotfixBuildsRequest
from stackd.api.control.commits import CommitResultRequest, CommitState
from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.service import HISTORY, SERVICES, SYNC, HistoryRequest, ListRequest, SyncRequest
from stackd.api.control.sources import APPROVE_SOURCE, DEPLOY_HOTFIX, SOURCES, ApproveSourceRequest, HotfixRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import PlanView, SourceView
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.time import Duration
from stackd.cli.commands.sources.status import fetch_status, format_status
from stackd.cli.commands.sources.waiting import waiting_plan
from stackd.cli.core.confirm import confirm, will_ask, yes_option
from stackd.cli.core.errors import RolledBack, RolloutFailed, Superseded
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, wait_options
from stackd.cli.core.shown_values import choose_hiding, show_values_option
from stackd.cli.render.formats import document, format_details
from stackd.cli.render.image_labels import with_image_labels
from stackd.cli.render.plan import plan_text
from stackd.cli.wait.builds import wait_for_hotfix_builds
from stackd.cli.wait.commit import CommitWait
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.sources import newest_result, wait_for_sources

_HOTFIX_BUILD_ROUNDS = 4
"""Number of times that a hotfix waits for builds. Each base that an existing image stands in for brings new ones."""


@click.command(
    epilog=example(
        "stackd approve",
        "stackd approve ops 3f2a91c0",
        "stackd approve ops --plan 7d1c09aa42be",
        "stackd approve ops --now",
        "stackd approve production --stack shop --now",
        "stackd approve production --stack shop --ref hotfix",
    )
)
@click.argument("source", default="")
@click.argument("commit", default="")
@click.option("--now", is_flag=True, help="Deploy immediately, even outside deployment windows or before --after-time is over.")
@click.option(
    "--plan", "digest", metavar="DIGEST", help="Approve only if the commit's plan still has this digest; otherwise exit with 3."
)
@click.option(
    "--stack", "stacks", multiple=True, metavar="STACK", help="Approve only this stack and those that are linked to it."
)
@click.option("--ref", metavar="REF", help="With --stack, deploy it from this branch, tag or commit as a hotfix.")
@show_values_option
@yes_option
@wait_options
@output_option("table", "json")
@host_option
@pass_invocation
def approve(
    invocation: Invocation,
    source: str,
    commit: str,
    now: bool,
    digest: str | None,
    stacks: tuple[str, ...],
    ref: str | None,
    show_values: bool,
    yes: bool,
    detach: bool,
    timeout: Duration,
) -> None:
    """Approve and deploy a pending commit.

    The commit's plan is shown first, and on a terminal you are asked to confirm it.

    SOURCE is required if several sources have pending commits. If COMMIT (or a prefix) is given, only that commit is approved.
    To require approvals, use `stackd source update NAME --approval manual` or the settings file in the repository.

    If the source deploys after another one (--after), COMMIT may be any commit that has passed there, and --now deploys that
    source's newest commit, unless the commit has failed there.

    --now with --stack also lets that stack go before the stacks that it needs. Without --now, --stack needs a source with
    --after and `promote: stack`. COMMIT must then be the newest one. A hotfix needs an admin, skips the other source and all
    windows, and stays until you approve that stack by name.
    """
    if ref is not None and (commit or not (ref and stacks)):
        raise click.UsageError("--ref needs a value and --stack, and excludes COMMIT")
    with invocation.daemon() as daemon:
        if not stacks:
            one = _find_pending_source(daemon, source, now, has_commit=bool(commit))
        elif now and not ref and (awaiting := _find_awaiting_source(daemon, source, stacks[0])) is not None:
            one = awaiting
        else:
            one = _find_promoting_source(daemon, source)
        waiting = "" if stacks else _select_commit(daemon, one, commit, now=now)
        if (
            (promotion := one.promotion) is not None
            and (promotion.commit, promotion.state) == (waiting, "rolling")
            and not detach
        ):
            with contextlib.suppress(RolloutFailed, RolledBack, Superseded):  # the manager decides whether that matters
                wait_for_sources(daemon, invocation, promotion.after, (), timeout)
        hiding = choose_hiding(invocation, show_values=show_values, err=True)
        request = PlanSourceRequest(
            source=one.name,
            commit=waiting,
            stacks=stacks,
            hotfix=ref or "",
            hide_values=hiding.values,
            hide_passwords=hiding.passwords,
            approves=True,
            at_once=now,
        )
        plan = daemon.call(PLAN_SOURCE, request) if stacks or digest is not None else waiting_plan(daemon, request)
        if stacks and plan is not None and plan.commit is not None:
            _check_prefix(one, waiting := plan.commit.id, commit)
        elif will_ask(invocation, yes=yes):
            click.echo(_describe_commit(daemon, one, waiting), err=True)
        digest = _review(invocation, plan, waiting, digest, yes=yes)
        earlier = daemon.call(SERVICES, ListRequest()).items
        if ref:
            hotfix = HotfixRequest(source=one.name, stacks=stacks, ref=ref, commit=waiting, plan=digest, at_once=now)
            _deploy_hotfix(daemon, invocation, hotfix, timeout)
        else:
            daemon.call(
                APPROVE_SOURCE, ApproveSourceRequest(name=one.name, commit=waiting, at_once=now, plan=digest, stacks=stacks)
            )
        click.echo(f"Approved: {waiting[:COMMIT_DIGITS]} of {one.name}.", err=True)
        is_by_stack = one.promotes_stacks or bool(stacks)
        awaited = _approved_stacks(one, stacks, now=now) if is_by_stack else _approved_among_others(one, now=now)
        if is_by_stack or awaited:
            _poll(daemon, one.name)
            if not detach:
                approved = CommitResultRequest(source=one.name, commit=waiting, stacks=awaited)
                _wait_for_stacks(daemon, invocation, approved, timeout)
        else:
            _deploy_approved(daemon, one.name)
            if not detach:
                wait_for_sources(daemon, invocation, one.name, earlier, timeout)
        found = fetch_status(daemon)
    click.echo(document("Status", found.status) if invocation.as_json else format_status(found, invocation.now()))


def _deploy_hotfix(daemon: Daemon, invocation: Invocation, request: HotfixRequest, timeout: Duration) -> None:
    """Deploy a hotfix, after its builds if it needs any."""
    for _ in range(_HOTFIX_BUILD_ROUNDS):
        try:
            daemon.call(DEPLOY_HOTFIX, request)
        except StackdError as error:
            if error.code != HOTFIX_IS_BUILDING:
                raise
        else:
            return
        wait_for_hotfix_builds(daemon, invocation, HotfixBuildsRequest(source=request.source, commit=request.commit), timeout)
    daemon.call(DEPLOY_HOTFIX, request)


def _poll(daemon: Daemon, source: str) -> None:
    """Make a source look for news. Its error is only a warning, because it may be that of another stack."""
    try:
        daemon.call(SYNC, SyncRequest(source=source, only_news=True))
    except StackdError as error:
        click.echo(f"warning: source {source}: {error.message}", err=True)


def _deploy_approved(daemon: Daemon, name: str) -> None:
    """Make a source deploy its approved commit. The error of a stack that the commit didn't change is only a warning."""
    try:
        daemon.call(SYNC, SyncRequest(source=name, only_news=True))
    except StackdError as error:
        source = next((found for found in daemon.call(SOURCES, Empty()).items if found.name == name), None)
        if source is None or error.code != source.error_code:
            raise
        stopped = {reason.stack for reason in source.reasons if reason.kind in ("error", "data")}
        if not stopped or "" in stopped or newest_result(daemon, source).state is CommitState.REFUSED:
            raise
        click.echo(f"warning: source {name}: {error.message}", err=True)


def _approved_stacks(source: SourceView, named: tuple[str, ...], *, now: bool) -> tuple[str, ...]:
    """Return the `named` stacks with their suffix, or else the waiting ones that an approval lets through."""
    if named:
        return tuple(name.removesuffix(source.suffix) + source.suffix for name in named)
    passing = ("", "linked", "healthy") if now else ("", "linked")
    return tuple(one.stack for one in source.waits if one.stack and one.trial in passing)


def _approved_among_others(source: SourceView, *, now: bool) -> tuple[str, ...]:
    """Return the stacks that an approval lets through, if others go on waiting for reasons of their own, or else ()."""
    ended = ("approval", "window", "image") if now else ("approval",)
    present = [reason for reason in source.reasons if not reason.is_next]
    if any(not reason.stack for reason in present):
        return ()
    approved = {reason.stack for reason in present if reason.kind in ended}
    others = {reason.stack for reason in present if reason.kind != "needs"} - approved  # a stack that needs one follows it
    return tuple(sorted(approved)) if others else ()


def _wait_for_stacks(daemon: Daemon, invocation: Invocation, request: CommitResultRequest, timeout: Duration) -> None:
    waiting = CommitWait(daemon, request)
    try:
        waiting.run(create_display(invocation), timeout)
    except Refused:
        if waiting.result.state is not CommitState.BLOCKED:  # the approval stands, and the status shows the next gate
            raise


def _select_commit(daemon: Daemon, source: SourceView, prefix: str, *, now: bool) -> str:
    """Return the full ID of the commit to approve: the one that waits, or one with `prefix` that has passed upstream."""
    waiting = _waiting_commit(source, prefix, now=now)
    if not (waiting.startswith(prefix) or source.promotes_stacks):
        waiting = _upstream_commit(daemon, source, prefix) or waiting
    _check_prefix(source, waiting, prefix)
    return waiting


def _check_prefix(source: SourceView, waiting: str, prefix: str) -> None:
    if not waiting.startswith(prefix):
        hint = f"run `stackd approve {source.name}` to approve the pending commit"
        message = f"the pending commit of {source.name} is {waiting[:COMMIT_DIGITS]}, not {prefix}"
        raise Refused("source.stale", message, hint=hint)


def _waiting_commit(source: SourceView, prefix: str, *, now: bool) -> str:
    """Return the commit of a git source to approve. With `now`, this is the commit that waits to be promoted from the upstream
    source (`--after`). The source's own pending commit is chosen instead if `prefix` names it or, without a `prefix`, if the
    upstream commit is neither healthy nor rolling out.
    """
    own, promotion = source.awaits or source.seen, source.promotion
    if not now or promotion is None or not promotion.commit:
        return own
    prefers_own = own.startswith(prefix) if prefix else promotion.state not in ("healthy", "rolling")
    return own if prefers_own and (source.awaits or source.waits) else promotion.commit


def _upstream_commit(daemon: Daemon, source: SourceView, prefix: str) -> str:
    """Return the one commit with this prefix that has converged in the source's upstream (`--after`), or ""."""
    history = daemon.call(HISTORY, HistoryRequest(source=source.after)).items if source.after else ()
    found = {one.commit for one in history if one.commit.startswith(prefix) and one.result == "converged"}
    return found.pop() if len(found) == 1 else ""


def _review(invocation: Invocation, plan: PlanView | None, commit: str, digest: str | None, *, yes: bool) -> str:
    """Show the dry run (plan) of the commit that awaits approval, and ask for confirmation on a terminal. Return the digest of
    the plan that the user has agreed to, or "" if there is none. Raises Refused("plan.stale") if the plan's digest is not
    `digest`.
    """
    asks = will_ask(invocation, yes=yes)
    if plan is not None:
        click.echo(plan_text(with_image_labels(invocation, plan)), err=True)
        if digest is not None and (not digest or digest != plan.digest):
            message = f'the commit would not have the effect of plan "{digest}"'
            raise Refused("plan.stale", message, hint="review the current plan above, and pass its digest with --plan")
    confirm(invocation, f"Deploy {commit[:COMMIT_DIGITS]}?", yes=yes)
    return digest or (plan.digest if plan is not None and asks else "")


def _describe_commit(daemon: Daemon, source: SourceView, commit: str) -> str:
    """Describe a commit that awaits approval: its author and subject, and the stacks that wait for it."""
    known = daemon.call(HISTORY, HistoryRequest(source=source.after or source.name, passed=True)).items
    found = next((one for one in known if one.commit == commit), None)
    return format_details(
        {
            "Source": source.name,
            "Commit": commit,
            "Tag": found.tag if found else "",
            "Author": found.author if found else "",
            "Subject": found.subject if found else "",
            "Replaces": source.label if source.label != commit else "",
            "Stacks": ", ".join(wait.stack for wait in source.waits if wait.stack),
        }
    )


def _find_awaiting_source(daemon: Daemon, name: str, stack: str) -> SourceView | None:
    """Return the source in which a stack's change waits, or None if only one that promotes single stacks can be meant."""
    named = [source for source in daemon.call(SOURCES, Empty()).items if name in ("", source.name)]
    named = [source for source in named if name or not source.preview_of]
    found = [source for source in named if any(wait.stack in (stack, stack + source.suffix) for wait in source.waits)]
    if len(found) > 1:
        names = ", ".join(source.name for source in found)
        raise Refused("source.several_wait", f"{stack} is waiting in several sources: {names}", hint="specify the source")
    if found and not found[0].promotes_stacks:
        return found[0]
    if named and not any(source.promotes_stacks for source in named):
        raise NotFound("source.nothing_waits", f"no change to {stack} is waiting by itself", hint="run `stackd status`")
    return None


def _find_promoting_source(daemon: Daemon, name: str) -> SourceView:
    """Return the source that promotes single stacks, after it has read its upstream's newest commit."""
    named = [one for one in daemon.call(SOURCES, Empty()).items if name in ("", one.name)]
    if name and not named:
        raise NotFound("source.not_found", f'there is no source "{name}"', hint="run `stackd source ls` to list sources")
    found = [one for one in named if one.promotes_stacks]
    if not found:
        message = f"source {name} doesn't promote single stacks" if name else "no source promotes single stacks"
        raise Refused(
            "promotion.whole", message, hint="omit --stack, or set `promote: stack` in .stackd.yaml for a source with --after"
        )
    if len(found) > 1:
        names = ", ".join(one.name for one in found)
        raise Refused("source.several_wait", f"several sources promote stacks: {names}", hint="specify the source to approve")
    _poll(daemon, found[0].name)
    return found[0]


def _find_pending_source(daemon: Daemon, name: str, now: bool, *, has_commit: bool) -> SourceView:
    """Return the git source (a repository that the cluster deploys from) that has a commit waiting for manual approval. With
    `now`, a commit waiting for the hours in which deployments are allowed, or for another source, also counts. An empty
    `name` searches all sources.

    Raises NotFound if there is none, or Refused if there are several.
    """
    named = [one for one in daemon.call(SOURCES, Empty()).items if name in ("", one.name)]
    named = [source for source in named if name or not source.preview_of]  # a pull request is approved only by name
    waiting = [one for one in named if one.awaits or (now and (one.waits or (one.promotion and one.promotion.commit)))]
    waiting = waiting or [one for one in named if has_commit and one.after and one.seen != one.label]
    if not waiting:
        hint = (
            "use --now to deploy a commit that is waiting for its deployment window or for promotion from another git source"
            if not now and any(one.waits or one.promotion for one in named)
            else None
        )
        raise NotFound("source.nothing_waits", f"no commit{f' of {name}' if name else ''} is waiting for approval", hint=hint)
    if len(waiting) > 1:
        names = ", ".join(one.name for one in waiting)
        raise Refused(
            "source.several_wait", f"several git sources have pending commits: {names}", hint="specify the source to approve"
        )
    return waiting[0]
