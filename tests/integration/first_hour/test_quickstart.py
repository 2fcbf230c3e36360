"""A reader of docs/getting-started/quickstart.md launches a Compose repository, changes it, breaks it and rolls it back."""

import pytest

from tests.integration.first_hour.shop_owner import NEEDS, left_out, shop_owner
from tests.manual.pages import Page

pytestmark = [pytest.mark.long, pytest.mark.needs(*NEEDS), pytest.mark.timeout(1800)]

RELEASE = "git commit -qam change && git push -q && stackd sync shop --wait"


def test_application_is_launched_changed_broken_and_rolled_back(tmp_path):
    with shop_owner(tmp_path, servers=1) as owner:
        page = owner.quickstart
        screen = owner.launch()
        owner.check_output(page["Launch it", 1], screen)
        owner.check_output(page["Launch it", 2], screen)
        assert "node1" not in screen.splitlines()
        assert owner.visit(path="order") == "version 1, live-key, 1 orders, 1 uploads"
        assert "live-" not in screen + owner.run("git log --patch")
        owner.run(f"test -s {page.quoted('~/.config')}")

        owner.set_version(2)
        owner.follow(page["Push a change"])
        assert "Listening at" in owner.follow(page["Push a change", 1])
        working = "version 2, live-key, 1 orders, 1 uploads"
        assert owner.visit() == working

        owner.run(f"echo 'RUN cat /absent; seq 50; false' >>Dockerfile && {RELEASE}", code=5)
        assert "No such file" in owner.follow(Page("operations/troubleshooting.md")["A build has failed"])
        assert owner.visit() == working
        owner.run("git revert --no-edit HEAD")

        owner.set_version("misspelt")
        owner.run(RELEASE, code=6)
        assert owner.visit() == working
        assert "NameError" in owner.run("stackd status")
        owner.run(f"git revert --no-commit HEAD && {RELEASE}")

        owner.follow(page["When a release fails"])
        assert owner.visit() == "version 1, live-key, 1 orders, 1 uploads"
        assert left_out(page) == []
