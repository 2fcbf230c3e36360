import pytest

from tests.explore import virtual_cli
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import play
from tests.support.builders.team import Team


@pytest.fixture
def tell(monkeypatch):
    """Return a function that plays a story, which is a coroutine that takes a `Team`."""
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)

    def tell(story, settings="", **options):
        async def main(manager):
            await story(await Team().start(manager, settings, options))

        play(main, FaultyNode())

    return tell
