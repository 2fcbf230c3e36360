"""Adds the deployment plan of a git commit to the notifications that ask a user to approve that commit."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from stackd.api.control.plans import PlanSourceRequest
from stackd.api.views import PlanView
from stackd.base.errors import StackdError
from stackd.base.waiting import APPROVAL
from stackd.engine.state.values import SentNotification
from stackd.manager.core.controller import Controller
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.sources.plans.text import outline
from stackd.notify.message import Notification

PLAN_SECONDS = 15.0
"""Maximum time for which a plan may delay notifications."""

MAX_PLAN_LINES = 12

News = tuple[Notification, SentNotification]


async def with_plans(due: Sequence[News], planner: SourcePlanner | None, controller: Controller) -> Sequence[News]:
    """Return the notifications, adding the deployment plan to those that ask for an approval. The plan shows only what a user
    with the viewer role may see. After an internal error in a plan, which `controller` records, only the plan is left out.
    """
    if planner is None:
        return due
    sources = {news.subject for news, _ in due if news.kind == "approval"}
    plans = {}
    for source in sorted(sources):
        with controller.isolated(f"plan the commit of source {source} that is {APPROVAL.state}", source):
            plans[source] = await _plan_of(planner, source)
    return [
        (replace(news, plan=_lines(plans.get(news.subject), news)) if news.kind == "approval" else news, record)
        for news, record in due
    ]


async def _plan_of(planner: SourcePlanner, source: str) -> PlanView | None:
    try:
        async with asyncio.timeout(PLAN_SECONDS):
            return await planner.plan(PlanSourceRequest(source=source), values=False)
    except StackdError, TimeoutError:
        return None


def _lines(plan: PlanView | None, news: Notification) -> tuple[str, ...]:
    command = f"`stackd plan --source {news.subject}`"
    if plan is None or plan.commit is None or not plan.commit.id.startswith(news.commit):
        return (f"The plan could not be included in this notification; run {command}",)
    lines = list(outline(plan, news.stack))
    more = [f"and {len(lines) - MAX_PLAN_LINES} more lines; run {command}"] if len(lines) > MAX_PLAN_LINES else []
    return (f"Plan {plan.digest}:", *(lines[:MAX_PLAN_LINES] or ["no service changes"]), *more)
