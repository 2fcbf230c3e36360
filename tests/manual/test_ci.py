from contextlib import ExitStack

import pytest

from tests.manual.launched_shop import NEEDS, add_keys, launched_shop, set_editor
from tests.manual.pages import Page
from tests.manual.reader import IDLE, reader_of, serving
from tests.manual.surroundings import builder, clone, one_service, push, registry
from tests.support.fakes.oidc_issuer import oidc_issuer

PAGE = Page("guides/ci.md")
WEB = "registry.example.org/shop/web"


@PAGE.followed("Deploy only after the tests pass")
@pytest.mark.needs("git")
def test_only_commits_that_pass_their_tests_are_deployed(tmp_path):
    section = "Deploy only after the tests pass"

    def push_version(version, tests):
        user.image(f"{WEB}:{version}")
        user.write("ops/shop/stack.yaml", one_service(f"{WEB}:{version}"))
        user.write("ops/tests.sh", tests)
        return push(user)

    def run_job(block, commit, code=0):
        user.type(f"cd ~; rm -rf job; git clone -q git/ops.git job; cd job; git checkout -q {commit}")
        user.follow(PAGE[section, block], code=code)
        user.type("stackd sync shop --wait")
        return user.images("shop_web")

    with reader_of(tmp_path, environment={}) as user:
        clone(user)
        user.words["make test"] = "sh tests.sh"
        push_version(1, "true")
        user.type("stackd source add shop --git ~/git/ops.git")
        user.follow(PAGE[section])
        assert run_job(1, push_version(2, "false"), code=1) == ["web:1"]
        slow = push_version(3, "true")
        newer = push_version(4, "true")
        assert run_job(1, newer) == ["web:4"]
        assert run_job(1, slow, code=1) == ["web:4"]

        run_job(2, newer)
        user.type(PAGE.quoted("stackd source update shop --ref 'tags:"))
        assert run_job(2, slow) == ["web:4"]
        assert run_job(2, push_version(5, "false"), code=1) == ["web:4"]
        assert run_job(2, push_version(6, "true")) == ["web:6"]


@PAGE.followed("Commit a new image", "Log in with OIDC", "Wait for a git source")
@pytest.mark.needs(*NEEDS)
def test_a_job_logs_in_with_oidc_and_commits_a_new_tag(tmp_path):
    with launched_shop(tmp_path) as user, ExitStack() as stack:
        issuer = user.manager.host_of.call(lambda: stack.enter_context(oidc_issuer()))
        for tag in ("1", "2"):
            user.image(f"{WEB}:{tag}", serving(tag))
        user.words["https://token.actions.githubusercontent.com"] = issuer.url
        user.follow(PAGE["Log in with OIDC"])
        assert "PRIVATE KEY" not in user.type("cat ci/deploy.json")
        add_keys(user, ".stackd.yaml", {"build": False})
        add_keys(user, "compose.stackd.yaml", {"services": {"web": {"image": PAGE.quoted("image: ").split()[1]}}})
        push(user)

        variables = " ".join(f"{name}='{value}'" for name, value in issuer.actions_variables.items())
        user.type(f"git clone -q ~/git/ops.git ~/job; cd ~/job; export TAG=2 {variables} {PAGE.quoted('STACKD_CONTEXT=')}")
        issuer.job["event_name"] = "pull_request"
        assert "login.refused" in user.follow(PAGE["Wait for a git source"], code=3)
        issuer.job["event_name"] = "push"
        user.follow(PAGE["Wait for a git source"])
        assert user.images("shop_web") == ["web:1"]
        user.follow(PAGE["Commit a new image"])
        assert user.images("shop_web") == ["web:2"]


@PAGE.followed("Use a stored token", "Deploy with apply")
@pytest.mark.needs("git", "docker", "registry")
def test_a_job_with_a_token_builds_deploys_and_plans(tmp_path):
    def build(script):
        user.write("ops/Dockerfile", f"FROM busybox\nCMD {script}\n")
        user.commit()
        user.follow(PAGE["Deploy with apply", 1], 0, 1, 2)
        return user.type("echo -n web:$TAG")

    with reader_of(tmp_path, environment={}) as user, builder(user), registry(user, "127.0.0.1:5000"):
        clone(user)
        user.words["registry.example.org"] = "127.0.0.1:5000"
        user.type(f"STACKD_CONTEXT=$({PAGE['Use a stored token'].command()}); export STACKD_CONTEXT")
        user.write("ops/shop.yaml", PAGE["Deploy with apply"])
        working = build(IDLE)
        user.follow(PAGE["Deploy with apply", 1], 3)

        user.write("ops/shop.yaml", PAGE["Deploy with apply"].text + "    environment: {KEY: confidential}\n")
        user.type(PAGE.quoted("stackd validate -f"))
        plan = user.type(PAGE.quoted("stackd plan -f"))
        assert ("KEY" in plan, "confidential" in plan) == (True, False)

        build("exit 1")
        user.follow(PAGE["Deploy with apply", 1], 3, code=6)
        user.until(lambda: user.images("shop_web") == [working], "the release is reverted")


@PAGE.followed("Check a pull request", "Deploy a preview")
@pytest.mark.needs(*NEEDS)
def test_a_pull_request_is_planned_and_its_preview_is_served_at_the_printed_address(tmp_path):
    with launched_shop(tmp_path) as user:
        user.type("git switch -qc change; export BRANCH=change NUMBER=7")
        add_keys(user, ".stackd.yaml", {"environments": {"preview": {}}})
        user.write(f"ops/{PAGE.quoted('compose.stackd.preview')}", PAGE["Deploy a preview"])
        set_editor(user, "DB_PASSWORD=of-previews\n")
        user.follow(PAGE["Deploy a preview", 1])
        add_keys(user, "compose.yaml", {"services": {"web": {"environment": {"KEY": "confidential"}}}})
        user.write("ops/page", "proposed")
        push(user)

        user.type("git clone -qb change ~/git/ops.git ~/job; cd ~/job")
        user.type("export STACKD_CONTEXT=$(stackd user add shop-plan --role viewer --token)")
        user.follow(PAGE["Check a pull request"])
        plan = user.type("cat plan.md")
        assert ("KEY" in plan, "confidential" in plan) == (True, False)

        user.type("export STACKD_CONTEXT=$(cat ~/preview.token)")
        assert user.follow(PAGE["Deploy a preview", 2]).count("https://pr-7.preview.localhost") == 1
        user.until(lambda: user.get("-k https://pr-7.preview.localhost") == "proposed", "the preview answers")
        assert "DB_PASSWORD=of-previews" in user.type("env -u STACKD_CONTEXT stackd exec shop-pr-7_web env")
        user.type(PAGE.quoted("stackd stack rm --yes"))
        user.until(lambda: set(user.manager.services()) == {"shop_web", "shop_db"}, "the preview is removed")
