import re

import pytest

from tests.manual.pages import Page
from tests.manual.reader import reader_of
from tests.manual.surroundings import one_service, push
from tests.support.servers.gitea import ADDRESS, REPOSITORY, gitea_server

PAGE = Page("guides/updates-and-rollbacks.md")


@PAGE.followed("If the release crashes", "Pull requests", "Approving a plan")
@pytest.mark.needs("git", "gitea")
def test_a_pull_request_gets_a_plan_whose_digest_approves_its_merge(tmp_path):
    def change(value):
        stack = one_service("app:1", environment={"SEARCH": value}, volumes=["data:/data"])
        user.write("ops/shop.yaml", stack | {"volumes": {"data": {}}})
        return push(user)

    def digest(plan):
        return {"7d1c09aa42be": re.search(r"Plan (\w{12}): 1 to update", plan)[1]}

    with reader_of(tmp_path, environment={}) as user, gitea_server(user.manager.where) as gitea:
        user.image("app:1")
        url = f"{ADDRESS}/{REPOSITORY}.git"
        user.write("token", gitea.token)
        user.write(".netrc", f"machine 127.0.0.1 login example password {gitea.token}")
        user.type(f"export GIT_SSL_CAINFO={gitea.certificate}; git clone -q {url} ops; cd ops")
        user.write("ops/.stackd.yaml", PAGE["Pull requests"].yaml)
        change("first")
        user.type(f"stackd source add shop --git {url} --token-file ~/token --ca {gitea.certificate} --interval 5s")
        user.type("stackd sync shop --wait; stackd source update shop --approval manual; git switch -c new-search")
        commit = change("fuzzy")
        gitea.api(f"repos/{REPOSITORY}/pulls", {"title": "search", "head": "new-search", "base": "main"})
        plan = user.type(PAGE.quoted("stackd plan --source shop --ref"))
        assert PAGE["If the release crashes"].shown_in(plan)
        assert "fuzzy" in user.type(PAGE.quoted("stackd plan -f .") + " --show-values")
        (comment,) = user.until(lambda: gitea.api(f"repos/{REPOSITORY}/issues/1/comments"), "the plan is posted")
        assert ("SEARCH" in comment["body"], "fuzzy" in comment["body"]) == (True, False)
        user.until(lambda: gitea.statuses(commit, "stackd/shop/plan")[-1]["status"] == "success", "the status is posted")

        user.type("git switch main; git merge --no-ff -m merge new-search; git push -q; stackd sync shop")
        assert digest(user.follow(PAGE["Approving a plan"], 0)) == digest(plan)
        user.follow(PAGE["Approving a plan"], 1, words=digest(plan))
        change("exact")
        user.type("stackd sync shop")
        user.follow(PAGE["Approving a plan"], 1, words=digest(plan), code=3)
        assert "SEARCH=fuzzy" in user.type("stackd exec shop_web env")
