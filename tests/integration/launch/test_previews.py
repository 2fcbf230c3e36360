"""The pull requests of a launched application get previews, on a real Gitea. See docs/guides/environments.md."""

import pytest

from tests.manual.pages import Page
from tests.support.hosts.laptop import laptop_with_servers
from tests.support.hosts.node import poll_until
from tests.support.servers.gitea import REPOSITORY

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "docker", "busybox", "git", "gitea", "sshd", "haproxy"),
    pytest.mark.timeout(1200),
]

PAGE = Page("guides/environments.md")
FILES = {
    "compose.yaml": """
services:
  web:
    build: .
    ports: ["8081:80"]
    env_file: .env
  db:
    image: store:1
    command: [sh, -c, "trap exit TERM; date >/data/started; sleep 9999 & wait"]
    volumes: ["data:/data"]
volumes:
  data:
""",
    "Dockerfile": """FROM base:1
COPY index.html /www/
CMD ["sh", "-c", "env >/www/env; trap exit TERM; httpd -f -p 80 -h /www & wait"]
""",
    "index.html": "first",
    ".env.example": "SECRET_KEY=example\nSITE=https://shop.test\n",
    ".gitignore": ".env*\n!.env.example\n",
}


def test_two_pull_requests_come_and_go_while_production_serves(tmp_path):
    with laptop_with_servers(tmp_path, 1) as laptop:
        (tmp_path / "live.env").write_text("SECRET_KEY=live-key\nSITE=https://shop.test\n")
        laptop.create_repository("shop", FILES)
        laptop.run(f"{laptop.launch_command()} --yes --token-file ~/token --env-file ~/live.env --domain shop.test")
        laptop.run("stackd source update shop --interval 2s")
        visits = f"until [ -e ~/end ]; do {laptop.curl('shop.test')}; echo; sleep 0.5; done >~/visits 2>&1"
        with laptop.start(visits):
            try:
                _open_and_close(laptop)
            finally:
                (tmp_path / "end").touch()
        assert {"first"} <= set((tmp_path / "visits").read_text().splitlines()) <= {"first", "again"}


def _turn_on(laptop):
    command = PAGE["Previews"].command(0).replace("example.org", "test")
    assert "pass --forge" in laptop.run(command, None)
    laptop.environment["EDITOR"] = "sed -i 1aTYPED=yes"
    assert laptop.converse(f"{command} --forge gitea", [("[y/N]", "y\n"), ("Edit the proposed", "\n")])[0] == 0
    assert "Committed" not in laptop.run(command)
    laptop.run(PAGE["Previews"].command(1))
    laptop.run("stackd validate -f . --environment preview")
    (laptop.home / "by-hand.yaml").write_text(PAGE["Write the overlay yourself"].text.replace("8000", "80"))


def _open_and_close(laptop):
    node = laptop.cluster[0]

    def until(check, what):
        poll_until(check, what, 120, lambda: laptop.run("stackd status") + str([comments(1), comments(2), leftovers()]))

    def comments(number):
        return [comment["body"] for comment in laptop.gitea.api(f"repos/{REPOSITORY}/issues/{number}/comments")]

    def await_comment(number, text):
        until(lambda: any(text in body for body in comments(number)), f"{text} on pull request {number}")
        (body,) = comments(number)
        return body

    def push(branch, script):
        laptop.run(f"git switch -q {branch} && {script} && git commit -qam change && git push -q origin {branch}")
        return laptop.run("git rev-parse HEAD")[:12]

    def certificate():
        return laptop.run(f"{laptop.curl('pr-1.preview.test')} -o /dev/null -w '%{{certs}}' | grep Serial")

    def leftovers():
        kinds = (("ps", "-a"), ("volume", "ls"), ("network", "ls"), ("images",))
        lines = [line for kind in kinds for line in node.engine.docker(*kind).splitlines()]
        return [line for line in (*lines, *map(str, node.data.glob("*/*"))) if "-pr-" in line]

    _turn_on(laptop)
    for branch, script in (("one", "true"), ("two", "cp ~/by-hand.yaml compose.stackd.preview.yaml")):
        laptop.run(f"git branch {branch} main")
        push(branch, f"{script} && printf {branch} >index.html")
        assert laptop.gitea.api(f"repos/{REPOSITORY}/pulls", {"title": branch, "head": branch, "base": "main"})
    for number, page in ((1, "one"), (2, "two")):
        assert f"https://pr-{number}.preview.test" in await_comment(number, "**live**")
        assert laptop.run(f"{laptop.curl(f'pr-{number}.preview.test')} --retry 20 --retry-all-errors").endswith(page)
    variables = laptop.run(laptop.curl("pr-1.preview.test", "env"))
    assert "SITE=https://pr-1.preview.test\n" in variables
    assert ("TYPED=yes" in variables, "live-key" in variables) == (True, False)
    assert leftovers()

    serial = certificate()
    node.kill()
    node.start()
    commit = push("one", "printf again >index.html")
    push("two", "echo 'RUN echo no such $((6*7)) && false' >>Dockerfile")
    await_comment(1, f"{commit}: **live**")
    assert (laptop.run(laptop.curl("pr-1.preview.test")), certificate()) == ("again", serial)
    log_command = "stackd logs --build shop-pr-2"
    assert log_command in await_comment(2, "**build failed**")
    log = laptop.run(log_command, None)
    assert ("no such 42" in log, "preview.base:0 is base:1" in log) == (True, True)
    assert "problem" not in laptop.run("stackd sync --wait && stackd status && stackd source previews shop")

    pair = "openssl req -x509 -newkey rsa:2048 -nodes -keyout ~/key -out ~/chain -subj '/CN=*.preview.test' -set_serial 48879"
    laptop.run(f"{pair} 2>/dev/null && cat ~/key ~/chain | stackd secret create wildcard -")
    laptop.run("stackd source previews shop --certificate wildcard")
    until(lambda: "beef" in certificate(), "the wildcard certificate is served")

    laptop.gitea.api(f"repos/{REPOSITORY}/pulls/1/merge", {"Do": "merge", "delete_branch_after_merge": True})
    laptop.gitea.api(f"repos/{REPOSITORY}/pulls/2", {"state": "closed"}, method="PATCH")
    await_comment(1, "removed")
    await_comment(2, "removed")
    laptop.run("stackd sync shop --wait")
    assert laptop.run(laptop.curl("shop.test")) == "again"
    until(lambda: not leftovers(), "nothing of the previews is left")
    listed = "for kind in source stack volume secret network; do stackd $kind ls; done; stackd image ls --pushed"
    assert "-pr-" not in laptop.run(listed)
    assert "get no previews" in laptop.run(PAGE.quoted("stackd source previews shop --off"))
