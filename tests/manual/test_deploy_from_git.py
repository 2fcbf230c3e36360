import pytest

from tests.manual.launched_shop import add_keys, clone_shop
from tests.manual.machines import operator_of
from tests.manual.pages import Page, shows
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import certificate, one_service, push, running, sshd
from tests.support.servers.git import https_server

PAGE = Page("guides/deploy-from-git.md")


pytestmark = pytest.mark.needs("git")


def release(user, tag):
    user.image(f"app:{tag}")
    user.write("ops/shop.yaml", one_service(f"app:{tag}"))
    return push(user)


def await_release(user, tag):
    user.until(lambda: user.images("shop_web") == [f"app:{tag}"], f"release {tag} runs")


@PAGE.followed("Deploy a commit", "Add a repository", "Several stacks in one repository", "Mounted files", "What is removed")
def test_a_repository_is_deployed_changed_and_emptied(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        clone_shop(user)
        user.image("app:1")
        contents = {".stackd.yaml": "{}", "shop.ini": "settings,"}
        folder = ""
        stacks = set()
        for line in PAGE["Several stacks in one repository"].text.splitlines():
            if line.endswith("/"):
                folder = line
            else:
                name = line.split()[0]
                user.write(f"ops/{folder}{name}", contents.get(name, one_service("app:1")))
                stacks.update(line.split('"')[1:2])
        add_keys(user, "shop/compose.yaml", PAGE["Mounted files"].yaml)
        user.write("ops/shop/banners/sale", "first")
        push(user)
        user.follow(PAGE["Add a repository"])
        assert {service.stack for service in user.manager.services().values()} == stacks

        user.write("ops/shop/banners/sale", "second")
        user.commit()
        user.follow(PAGE["Deploy a commit"])
        assert user.type("stackd exec shop_web cat /etc/shop.ini /srv/banners/sale") == "settings,second"
        user.write("ops/monitoring.yaml", one_service("app:${HOME:?}"))
        assert "monitoring.yaml:1" in user.follow(PAGE["Deploy a commit"], 0, code=1)

        user.type("git rm -rf blog monitoring.yaml")
        push(user)
        assert "--approve-prune" in user.attempt("stackd sync").stdout
        assert len(user.manager.running_tasks()) == 3
        user.follow(PAGE["What is removed"])
        user.until(lambda: set(user.manager.services()) == {"shop_web"}, "two stacks are removed")


@PAGE.followed("Deploy from a directory")
@pytest.mark.needs("docker")
def test_a_new_cluster_and_a_single_node_start_with_a_source(tmp_path):
    with reader_of(tmp_path, managers=0, docker=True) as user:
        clone_shop(user)
        release(user, 1)
        user.type(f"cd; export DOCKER_HOST={user.manager.engine.url}")
        user.type(PAGE.quoted("stackd cluster init --git").replace("URL", "~/git/ops.git"))
        await_release(user, 1)
        assert [one.name for one in user.manager.status().sources] == ["main"]
        user.type("stackd down")
        user.manager.ended()

        release(user, 2)
        with running(user, PAGE.quoted("stackd up --git").replace("URL", "~/git/ops.git")):
            await_release(user, 2)
            user.type("stackd down")

        user.write("stacks/shop.yaml", one_service("app:1"))
        with running(user, PAGE["Deploy from a directory"].command()):
            await_release(user, 1)
            user.write("stacks/shop.yaml", one_service("app:2"))
            await_release(user, 2)
            user.type("stackd down")


@PAGE.followed("Private repositories")
@pytest.mark.needs("sshd", "ssh-keygen")
def test_private_repositories_are_fetched_over_ssh_and_https(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        clone_shop(user)
        user.words = {"git@git.example.org:": f"root@git.example.org:{tmp_path}/git/"}
        user.type("mkdir ~/git/you; ln -s ../ops.git ~/git/you/shop.git")
        pair = certificate(user, "git.example.org")
        release(user, 1)
        with sshd(user):
            fingerprint = user.type("cd; ssh-keygen -lf host").split()[1]
            assert fingerprint in user.follow(PAGE["Private repositories"])
            await_release(user, 1)

        user.type("stackd source rm shop --with-stacks --yes; echo old > token; echo new > new-token")
        release(user, 2)
        with https_server(user.manager.where, tmp_path / "git", pair, "old", 443):
            user.type(f"{PAGE['Private repositories', 1].command()} --username deploy --ca chain.pem")
            await_release(user, 2)
        release(user, 3)
        with https_server(user.manager.where, tmp_path / "git", pair, "new", 443):
            user.type(PAGE.quoted("stackd source update shop --token-file"))
            await_release(user, 3)


@PAGE.followed("Require approval", "Signed commits", "Suspend a source")
@pytest.mark.needs("ssh-keygen")
def test_commits_wait_for_a_resumption_a_signature_and_an_approval(tmp_path):
    def is_held(tag, reason):
        user.words["3f2a91c0"] = release(user, tag)[:8]
        return shows(reason, user.attempt("stackd sync --wait").stdout) and user.images("shop_web") != [f"app:{tag}"]

    with reader_of(tmp_path, environment={}) as user:
        clone_shop(user)
        release(user, 1)
        user.type("stackd source add shop --git ~/git/ops.git --interval 5s; stackd sync --wait")
        user.follow(PAGE["Suspend a source"], 0)
        assert is_held(2, "moving the database")
        user.follow(PAGE["Suspend a source"], 1)
        await_release(user, 2)

        key = user.type("ssh-keygen -qt ed25519 -N '' -f ~/ann; cat ~/ann.pub").split()[1]
        user.write("ops/allowed_signers", PAGE["Signed commits"], {"AAAA...": key})
        user.type("git config gpg.format ssh; git config user.signingKey ~/ann")
        user.type(push_signed := "git commit -qS --allow-empty -m signed; git push -q")
        user.follow(PAGE["Signed commits", 1])
        assert is_held(3, "not signed")
        user.type(push_signed)
        await_release(user, 3)

        user.type(f"stackd source update shop {PAGE.quoted('--no-signers')}")
        user.follow(PAGE["Require approval"], 0)
        assert is_held(4, "approval")
        user.follow(PAGE["Require approval"], 1)
        assert user.images("shop_web") == ["app:4"]


@PAGE.followed("Webhooks without an entry node")
def test_a_signed_webhook_deploys_a_commit_long_before_the_next_poll(tmp_path):
    with operator_of(tmp_path) as user:
        clone_shop(user)
        release(user, 1)
        user.type("cd; stackd source add shop --git ~/git/ops.git --interval 1h")
        chain, key = certificate(user, "hooks.example.org")
        user.follow(
            PAGE["Webhooks without an entry node"],
            words={"/etc/ssl/hooks/fullchain.pem": chain, "/etc/ssl/hooks/privkey.pem": key},
        )
        user.type("stackd sync --wait")
        commit = release(user, 2)
        signature = user.type('printf {} | openssl sha256 -r -hmac "$(cat hook_secret)"').split()[0]
        url = PAGE.quoted("https://HOST").replace("HOST", "hooks.example.org") + PAGE.quoted("?wait")
        headers = f"-H 'X-GitHub-Event: push' -H 'X-Hub-Signature-256: sha256={signature}'"
        assert commit[:12] in user.get(f"--cacert {chain} {headers} --json {{}} {url}")
        await_release(user, 2)


@PAGE.followed("Webhooks")
@pytest.mark.needs("haproxy")
def test_one_command_serves_a_webhook_under_the_name_of_the_application(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        clone_shop(user)
        user.image("app:1", serving("hello"))
        user.write("ops/shop.yaml", one_service("app:1", **{"x-stackd": {"route": "shop.localhost:8000"}}))
        push(user)
        user.type("stackd node update --entry on node1")
        user.type("cd; stackd source add shop --git ~/git/ops.git --interval 1h; stackd sync --wait")
        words = user.follow(PAGE["Webhooks"]).split()
        url = words[words.index("URL:") + 1]
        secret = words[words.index("Secret:") + 1]
        assert url == PAGE.quoted("https://shop.example.org").replace("example.org", "localhost")
        user.write("ops/README", "changed")
        commit = push(user)
        request = f"curl -sk -H 'X-Gitlab-Token: {secret}' --json {{}} {url}?wait || true"
        user.until(lambda: commit[:12] in user.type(request), "the webhook has the commit fetched")


@PAGE.followed("Follow release tags")
@pytest.mark.needs("git")
def test_a_source_deploys_only_tagged_commits_and_rolls_back_to_a_tag(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        clone_shop(user)
        for image in ("web:1", "web:2"):
            user.image(image)
        user.write("ops/shop.yaml", one_service("web:1"))
        push(user)
        user.type("stackd source add shop --git ~/git/ops.git")
        user.follow(PAGE["Follow release tags"])
        user.write("ops/shop.yaml", one_service("web:2"))
        push(user)
        user.type("git push -q origin HEAD:refs/tags/v1.5.0-rc.1; stackd sync shop --wait")
        assert user.images("shop_web") == ["web:1"]
        user.type("git push -q origin HEAD:refs/tags/v1.4.1; stackd sync shop --wait")
        assert user.images("shop_web") == ["web:2"]
        user.type(PAGE.quoted("stackd rollback v1") + " --yes")
        assert user.images("shop_web") == ["web:1"]
