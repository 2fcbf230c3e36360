"""The commands for users, their contexts and the dashboard."""

import pytest

pytestmark = pytest.mark.needs("root", "net")


@pytest.mark.commands("user add", "user ls", "cluster ca users", "user rm", "whoami")
def test_a_user_has_access_until_the_removal(stackd):
    stackd("user add ann --role viewer --out ann.json")
    identity = stackd.json("whoami --context ./ann.json")
    assert (identity["user"], identity["role"]) == ("ann", "viewer")
    assert ("ann", "viewer") in [(user["name"], user["role"]) for user in stackd.items("user ls")]
    assert "ann" in stackd.names("cluster ca users")
    stackd("user rm ann")
    stackd("service ls --context ./ann.json", code=3)


@pytest.mark.commands("context add", "context use", "context ls", "context rm")
def test_later_commands_use_the_selected_context(stackd):
    stackd("user add ben --role deployer --out ben.json")
    stackd("context add prod ben.json")
    stackd("context use prod")
    with pytest.MonkeyPatch.context() as patch:
        patch.delitem(stackd.environment, "STACKD_DATA_DIR")  # it takes precedence
        assert [(context["name"], context["current"]) for context in stackd.items("context ls")] == [("prod", True)]
        assert stackd.json("whoami")["user"] == "ben"
    stackd("context rm prod")
    assert stackd.items("context ls") == []


@pytest.mark.commands("ui invite", "ui login", "ui ls", "ui revoke")
def test_sign_in_links_are_listed_until_they_are_revoked(stackd):
    stackd("cluster update --dashboard ui.team.test")
    stackd("user add eva --role viewer --out eva.json")
    invited = stackd.json("ui invite eva")
    own = stackd.json("ui login --context ./eva.json --no-browser")
    assert [link["url"].startswith("https://ui.team.test/#") for link in (invited, own)] == [True, True]
    assert {(link["id"], link["user"]) for link in stackd.items("ui ls")} == {(invited["id"], "eva"), (own["id"], "eva")}
    stackd(f"ui revoke {invited['id']}")
    assert [link["id"] for link in stackd.items("ui ls")] == [own["id"]]
