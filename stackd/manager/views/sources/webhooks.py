"""The webhooks that no longer arrive, for example because a commit has renamed their host. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import KNOW, ProblemView
from stackd.engine.state.routes.webhooks import find_obstacle
from stackd.engine.state.view import View


def webhook_problems(view: View) -> Iterator[ProblemView]:
    for source in view.sources.values():
        if source.webhook is not None and (obstacle := find_obstacle(view, source, source.webhook.host)):
            yield ProblemView(
                level=KNOW,
                kind="name",
                subject=f"webhook of {source.name}",
                what=f"the webhook of source {source.name} is not served",
                why=obstacle.cause,
                effect="a push waits for the next poll",
                next=f"{obstacle.hint}; or remove it with `stackd source webhook {source.name} --remove`",
            )
