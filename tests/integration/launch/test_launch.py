"""`stackd launch` takes untidy repositories from a laptop to servers, over real SSH and from a private Gitea.

This follows docs/guides/launch.md. The servers have no systemd, so their daemons are already running.
"""

import json
import time

import pytest

from tests.support.builders.sources import write
from tests.support.hosts.laptop import laptop_with_servers
from tests.support.images.applications import nginx_image
from tests.support.stack_files.untidy_shop import COMPOSE, FILES
from tests.support.stack_files.untidy_sites import HOME_FILES, SITES

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "docker", "busybox", "git", "gitea", "sshd", "haproxy", "docker-compose"),
    pytest.mark.timeout(1800),
]

ANSWERS = "--yes --token-file ~/token --env-file ~/live.env --answer web.keep:/app=www/uploads"


def create_shop(laptop, name="shop", files=FILES):
    write(laptop.home, HOME_FILES)
    laptop.create_repository(name, files)


def release(laptop, script, code=0):
    return laptop.run(f"{script} && git commit -qam change && git push -q && stackd sync shop --wait", code)


def interrupt_prompt(_screen):
    """Type Ctrl-C as late as a person would. Python misses one between printing a prompt and reading its answer."""
    time.sleep(1)
    return "\x03"


def build_fresh_clone(laptop):
    """Build as a colleague would, who has only the repository. The laptop borrows the server's Docker."""
    clone = "git clone -q $(git remote get-url origin) ~/clone && cd ~/clone"
    engine = f"DOCKER_HOST={laptop.cluster[0].engine.url} DOCKER_BUILDKIT=0"
    laptop.run(f"{clone} && export {engine} && docker-compose config -q && docker-compose build && docker inspect clone-web")


@pytest.mark.needs("applications")
@pytest.mark.parametrize("site", SITES.values(), ids=SITES)
def test_launched_application_survives_pushes_a_new_password_and_a_reboot(tmp_path, site):
    with laptop_with_servers(tmp_path, 1) as laptop:
        node = laptop.cluster[0]
        node.load_image(nginx_image())
        create_shop(laptop, files=site.files)
        before = laptop.run("docker-compose config")
        laptop.run("git commit -q --allow-empty -m 'Not pushed yet' && echo mine >notes && git add notes")
        command = f"{laptop.launch_command()} --yes --token-file ~/token {site.options} --domain shop.test"
        said = laptop.run(command)
        for expected in ("Not pushed yet", "https://shop.test answers with status 200", "Not backed up yet: shop_db"):
            assert expected in said
        assert laptop.run(laptop.curl("shop.test", "settings")) == "live-key db\n"
        assert "live-key" not in said + laptop.run("git log --patch")
        assert laptop.run("git status --short") == "A  notes\n"
        assert laptop.run("docker-compose config") == before
        laptop.run(f"curl -s -m 5 {laptop.addresses[0]}:5432", code=7)
        assert {path: laptop.run(laptop.curl("shop.test", path)) for path in site.pages} == site.pages
        build_fresh_clone(laptop)

        again = json.loads(laptop.run(f"{command} -o json 2>/dev/null"))
        assert (again["steps"], again["files"], again["urls"]) == ([], [], ["https://shop.test"])

        laptop.run("stackd exec shop_web sh -c 'printf picture >www/uploads/a'")
        visits = f"until [ -e ~/end ]; do {laptop.curl('shop.test')}; echo; sleep 0.3; done >~/visits 2>&1"
        with laptop.start(visits):
            try:
                release(laptop, "printf two >$(git ls-files '*index.html')")
                release(laptop, site.typo, code=6)
            finally:
                (tmp_path / "end").touch()
        assert set((tmp_path / "visits").read_text().splitlines()) == {"one", "two"}

        build = laptop.run(laptop.curl("shop.test", "build"))
        release(laptop, f"git revert -n HEAD && EDITOR='sed -i s/live-key/new-key/' stackd secret edit {site.encrypted}")
        assert laptop.run(laptop.curl("shop.test", "settings")) == "new-key db\n"
        assert laptop.run(laptop.curl("shop.test", "build")) == build

        node.kill()
        node.engine.docker("kill", *node.engine.docker("ps", "-q").split())
        node.start()
        node.eventually(lambda: laptop.run(laptop.curl("shop.test", "uploads/a"), None) == "picture", "the upload is served")


@pytest.mark.needs("restic")
def test_first_launch_generates_the_password_and_makes_a_backup(tmp_path):
    compose = COMPOSE.replace("{DB_HOST: db}", "{DB_HOST: db, URL: 'postgres://shop:laptop@db/shop'}")
    compose = compose.replace("image: store:1", "image: store:1\n    environment: {POSTGRES_PASSWORD: laptop}")
    with laptop_with_servers(tmp_path, 1) as laptop:
        create_shop(laptop, files=FILES | {"compose.yaml": compose})
        said = laptop.run(f"{laptop.launch_command()} {ANSWERS} --domain shop.test --answer backup={tmp_path}/backups")
        assert "shop_db: snapshot" in said
        assert "Not backed up" not in said
        password = laptop.run("stackd exec shop_db sh -c 'printf %s $POSTGRES_PASSWORD'")
        assert len(password) > 24
        assert laptop.run("stackd exec shop_web sh -c 'printf %s $URL'") == f"postgres://shop:{password}@db/shop"
        assert password not in said + laptop.run("git log --patch")
        assert password in laptop.run("EDITOR=cat stackd secret edit .env.production.enc")


def test_prompts_on_a_terminal_an_interruption_and_a_second_application(tmp_path):
    with laptop_with_servers(tmp_path, 1) as laptop:
        create_shop(laptop)
        laptop.environment["EDITOR"] = "sed -i s/laptop-key/typed-key/"
        dialogue = [
            ("Token that may read", f"{laptop.gitea.token}\n"),
            ("Press Enter to edit", "\n"),
            ("Host name for web", "https://shop.test\n"),
            ("Host name for web", "shop.test\n"),
            ("[/app/www/uploads]", "\n"),
            ("before each release", "\n"),
            ("Back up the data", "none\n"),
            ("Press Enter to accept", "\n"),
            ("Go on?", "y\n"),
            ("==> push", "\x03"),
        ]
        laptop.converse(laptop.launch_command(), [*dialogue[:2], ("[none]", "\n"), ("Host name for web", interrupt_prompt)])
        laptop.environment["EDITOR"] = "true"
        code, screen = laptop.converse(laptop.launch_command(), dialogue[1:])
        assert code != 0
        assert laptop.gitea.token not in screen
        laptop.run(f"{laptop.launch_command()} --yes --token-file ~/token")
        assert laptop.run("git rev-list --count origin/main") == "2\n"
        assert not list(laptop.folder.glob(".git/stackd-*"))
        key = (tmp_path / ".config/stackd/shop-recovery.txt").read_text()

        create_shop(laptop, "blog", FILES | {"Dockerfile": FILES["Dockerfile"] + "RUN false\n"})
        command = f"stackd launch --ca {laptop.gitea.certificate} {ANSWERS} --answer compose-runs=no"
        assert "shop.test" in laptop.run(f"{command} --domain shop.test", code=3).rpartition("error")[2]
        assert laptop.run("git status --short") == ""
        assert "answers with" not in laptop.run(f"! {command} --domain blog.test")
        assert "answers with" not in laptop.run(f"! {command} --domain blog.test")
        laptop.run(f"sed -i '$d' Dockerfile && git commit -qam 'Repair the build' && {command} --domain blog.test")
        assert laptop.run(laptop.curl("shop.test", "settings")) == "typed-key db\n"
        assert laptop.run(laptop.curl("blog.test", "settings")) == "live-key db\n"
        assert [path.read_text() for path in tmp_path.glob(".config/stackd/*-recovery.txt")] == [key]


def test_new_server_needs_the_recovery_key_no_compose_and_consent_to_empty_data(tmp_path):
    with laptop_with_servers(tmp_path, 2) as laptop:
        create_shop(laptop)
        laptop.run(f"{laptop.launch_command()} {ANSWERS} --domain shop.test && mv ~/.config/stackd/shop-recovery.txt ~/key")
        command = f"{laptop.launch_command(1)} --yes --token-file ~/token"
        assert "--recovery-key" in laptop.run(command, code=3)
        command += " --recovery-key ~/key"

        engine = laptop.cluster[1].engine
        labels = ("--label=com.docker.compose.project=shop", "--label=com.docker.compose.service=db")
        engine.docker("run", "-d", "--name=old", "--network=none", *labels, "store:1", "sleep", "1000")
        assert "stackd import compose shop" in laptop.run(command, code=3)
        engine.docker("rm", "-f", "old")

        assert "stackd volume restore shop_db" in laptop.run(command, code=3)
        laptop.run(f"{command} --answer empty-data=ignore")
        assert laptop.run(laptop.curl("shop.test", "settings", server=1)) == "live-key db\n"
        laptop.run("stackd sync shop --wait")  # the first server still reads the variables


def test_application_under_a_removed_ones_name_is_told_of_its_volumes(tmp_path):
    with laptop_with_servers(tmp_path, 1) as laptop:
        create_shop(laptop)
        command = f"{laptop.launch_command()} {ANSWERS} --domain shop.test"
        assert "stackd volume rm" not in laptop.run(command)
        laptop.run("stackd source rm shop && stackd stack rm shop")
        again = f"{laptop.launch_command()} --token-file ~/token --dry-run"
        assert "a removed application has left in shop_db" in " ".join(laptop.run(again).split())
        laptop.run("stackd volume abandon shop_db && stackd volume rm shop_db")
        assert "left in shop_db" not in " ".join(laptop.run(again).split())


def test_deployed_repository_keeps_its_source_name_data_and_values(tmp_path):
    compose = "name: store\n" + COMPOSE.replace("${WEB_PORT:-80}", "8080").replace("build: .", "build: .\n    env_file: .env")
    with laptop_with_servers(tmp_path, 1) as laptop:
        create_shop(laptop, files=FILES | {"compose.yaml": compose.partition("networks:")[0]})
        ssh = f"ssh root@{laptop.addresses[0]} stackd"
        laptop.run(
            f"{ssh} cluster init && {ssh} user add ann --role admin | stackd context add old - && stackd context use old"
        )
        laptop.run("stackd import repo . && stackd secret keygen && stackd secret encrypt ~/live.env --to .env.enc")
        laptop.run("git add -f .stackd.yaml .env.enc && git commit -qm deploy && git push -q")
        access = f"--git $(git remote get-url origin) --token-file ~/token --ca {laptop.gitea.certificate}"
        laptop.run(f"stackd source add main {access} --builder self && stackd sync --wait")
        laptop.run("stackd exec store_web sh -c 'printf kept >www/written'")

        assert "may hold data" in laptop.run(f"{laptop.launch_command()} --yes --domain shop.test")
        assert laptop.run(laptop.curl("shop.test", "written")) == "kept"
        assert laptop.run(laptop.curl("shop.test", "settings")) == "live-key db\n"
        assert laptop.run("stackd source ls -o name && stackd stack ls -o name").split() == ["main", "store"]
        assert ".enc" not in laptop.run("git show --name-only")
