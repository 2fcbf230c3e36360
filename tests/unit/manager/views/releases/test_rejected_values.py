"""The plan and the result warn when a change brings back what a person has rolled back."""

import pytest

from tests.support.builders.planned_source import app

pytestmark = pytest.mark.slow

WARNING = "shop gets back what was rolled back in release 2: "


@pytest.mark.parametrize("names_commit", [True, False])
@pytest.mark.parametrize(
    ("image", "value", "keys"), [("app:2", "fixed", "image of web\n"), ("app:3", "hunter2", "environment.MODE of web\n")]
)
def test_a_rejected_value_is_named_once_when_it_returns(tell, image, value, keys, names_commit):
    async def story(team):
        await team.push(shop=app("app:2", "environment: {MODE: hunter2}"))
        await team.run("rollback shop --yes", 0)
        commit = await team.commit(shop=app(image, f"environment: {{MODE: {value}, OTHER: a}}"))
        assert WARNING + keys.strip() in [warning.message for warning in (await team.source.plan()).warnings]
        result = await team.run("sync main --wait" + f" --commit {commit}" * names_commit, 0)
        assert WARNING + keys in result
        assert "hunter2" not in result
        commit = await team.commit(shop=app(image, f"environment: {{MODE: {value}, OTHER: b}}"))
        assert "gets back" not in await team.wait(commit, 0)

    tell(story)


def test_a_fix_causes_no_warning(tell):
    async def story(team):
        await team.push(shop=app("app:2"))
        await team.run("rollback shop --yes", 0)
        assert "gets back" not in await team.wait(await team.commit(shop=app("app:3")), 0)

    tell(story)


def test_a_value_that_was_reverted_automatically_causes_no_warning(tell):
    async def story(team):
        await team.push(shop=app("bad", "environment: {MODE: new}"))
        assert "gets back" not in await team.wait(await team.commit(shop=app("app:3", "environment: {MODE: new}")), 0)

    tell(story, "on_failure: revert")


def test_apply_warns_too(tell, tmp_path):
    async def story(team):
        async def apply(text):
            (tmp_path / "wiki.yaml").write_text(text)
            return await team.run(f"apply -f {tmp_path}/wiki.yaml --yes", 0)

        await apply(app("app:1"))
        await apply(app("app:2"))
        await team.run("rollback wiki --yes", 0)
        assert "wiki gets back what was rolled back in release 2: image of web" in await apply(app("app:2", "user: www"))

    tell(story)
