"""The warning before a source's token expires, against loopback forges."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.api.views import ACT, KNOW
from stackd.base.time import DAY, SECOND
from stackd.engine.admit.inputs import PutSource
from stackd.gitops.git.credentials import Credentials
from stackd.manager.core.source_secrets import seal_credentials
from stackd.manager.notify.token_expiries import TokenExpiries
from stackd.manager.views.sources.tokens import token_problems
from stackd.notify.commit_status import Forge, repository_api
from stackd.notify.token_expiry import forge_to_ask, read_expiry
from tests.support.builders.live_manager import ANN, at_once, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.servers.forge import TOKEN, forge_server
from tests.support.simulator.loop import VirtualClock

END = datetime(2100, 1, 31, tzinfo=UTC)


@pytest.mark.parametrize(
    ("kind", "written", "expected"),
    [
        ("github", "2100-01-31 00:00:00 UTC", END),
        ("github", "2100-01-31 05:00:00 +0500", END),
        ("github", "now", None),
        ("github", None, None),
        ("gitlab", "2100-01-31", END),
        ("gitlab", None, None),
    ],
)
def test_expiry_is_read_in_the_format_of_each_forge(kind, written, expected) -> None:
    with forge_server(kind) as forge:
        forge.expiry = f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC" if written == "now" else written
        assert read_expiry(repository_api(Forge(kind), f"{forge.address}/acme/old", TOKEN)) == expected


@pytest.mark.parametrize(
    ("location", "configured", "token", "expected"),
    [
        ("https://github.com/a/b", "", "x", Forge.GITHUB),
        ("https://github.com/a/b", "", "ghs_x", None),
        ("https://forge.test/a/b", "", "glpat-x", Forge.GITLAB),
        ("https://forge.test/a/b", "gitea", "glpat-x", None),
        ("https://forge.test/a/b", "", "x", None),
    ],
)
def test_only_a_forge_that_can_tell_is_asked(location, configured, token, expected) -> None:
    assert forge_to_ask(location, configured, token) is expected


def test_token_is_a_problem_from_two_weeks_before_its_end_until_it_is_replaced() -> None:
    async def story(manager) -> None:
        credentials = seal_credentials(Credentials(token=TOKEN), "main", manager.key)
        source = await PlannedSource(manager).add(f"{forge.address}/acme/old.git", credentials=credentials)
        await source.push({".stackd.yaml": "commit_status: {forge: gitlab}", "shop.yaml": app()})
        now = VirtualClock().now()
        forge.expiry = str(datetime.fromtimestamp(now // SECOND, UTC).date() + timedelta(days=10))

        def new_leader() -> TokenExpiries:
            return TokenExpiries(manager.writer, manager.key, VirtualClock(), at_once)

        async def shown(expiries: TokenExpiries) -> list[str]:
            await expiries.update(manager.view.sources["main"])
            problems = (await manager.calls.call(STATUS, Empty(), ANN)).problems
            return [f"{one.what}: {one.next}" for one in problems if one.kind == "token"]

        leader = new_leader()
        (problem,) = await shown(leader)
        assert problem.startswith(f"the token of source main expires on {forge.expiry}")
        assert "`stackd source update main --token-file FILE`" in problem
        assert (await shown(leader), len(forge.requests)) == ([problem], 1)
        levels = [[one.level for one in token_problems(manager.view, now + days * DAY)] for days in (-5, 0, 8, 11)]
        assert levels == [[], [KNOW], [ACT], [ACT]]

        forge.token, forge.expiry = "new", "9999-12-31"
        leader = new_leader()
        assert await shown(leader) == [problem]  # the forge refuses the old token
        credentials = seal_credentials(Credentials(token="new"), "main", manager.key)
        renewed = replace(manager.view.sources["main"], credentials=credentials)
        await manager.submit(PutSource(source=renewed, with_credentials=True, principal=ANN.principal))
        assert await shown(leader) == []

    with forge_server("gitlab") as forge:
        play(story)
