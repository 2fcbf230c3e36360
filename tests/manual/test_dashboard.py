"""curl takes the browser's place here. tests/integration/web has the pages in Chromium."""

import re

import pytest

from tests.manual.machines import operator_of
from tests.manual.pages import Page
from tests.manual.reader import reader_of
from tests.manual.surroundings import certificate, running, sshd

PAGE = Page("guides/everyday-commands.md")
LINK = re.compile(r"(https?://[^/\s]+)/#(\S+)")
PROXY = "listen ui\n mode http\n bind :443 ssl crt pair.pem\n server manager 127.0.0.1:8400\n"


def sign_in(user, output, on=None):
    """Open the link in a command's output, and return a function that says whether that browser is still signed in."""
    site, code = LINK.search(output).groups()
    user.until(lambda: "curl:" not in user.get(f"-f {site}", on), f"{site} answers")
    path = user.get(f"-f -c ~/cookies{code} -H 'Origin: {site}' -d {code} {site}/enter", on)

    def is_signed_in():
        return user.get(f"-b ~/cookies{code} -o /dev/null -w %{{http_code}} '{site}{path}'", on) == "200"

    assert is_signed_in()
    return is_signed_in


def add_context(user):
    user.type("export BROWSER=true; stackd user add ann --role admin | stackd context add shop -")


@PAGE.followed("Open the dashboard")
@pytest.mark.needs("sshd", "ssh-keygen")
def test_the_dashboard_opens_on_a_manager_with_a_context_and_through_ssh(tmp_path):
    with reader_of(tmp_path, 2, environment={}) as user, sshd(user):
        add_context(user)
        user.resolve("node1")
        user.type("ssh-keygen -qt ed25519 -N '' -f deploy_key; ssh-keyscan node1 > known_hosts")
        user.program("ssh", 'exec /usr/bin/ssh -t -F none -i deploy_key -o UserKnownHostsFile=known_hosts "$@"')
        user.words["node1 stackd"] = f"node1 STACKD_DATA_DIR={user.manager.data} $(which stackd)"
        laptop = user.cluster[1]
        local, forwarded = (user.reworded(PAGE["Open the dashboard", number].command()) for number in (0, 1))
        for command, host in ((local, user.manager), (f"STACKD_CONTEXT=shop {local}", laptop), (forwarded, laptop)):
            with running(user, command, on=host) as output:
                user.until(lambda: LINK.search(output()), "a link is printed")
                sign_in(user, output(), host)


@PAGE.followed("Share the dashboard", "Sign in")
@pytest.mark.needs("haproxy")
def test_users_sign_in_through_an_entry_node_until_they_are_revoked(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        add_context(user)
        user.words["stackd.example.org"] = "stackd.test"
        user.resolve("stackd.test")
        user.type("stackd node update --entry on node1")
        user.follow(PAGE["Share the dashboard"])
        user.type("stackd trust --print > root.pem; export CURL_CA_BUNDLE=~/root.pem")
        user.type("export STACKD_CONTEXT=shop")
        ann, ben = (sign_in(user, user.follow(PAGE["Sign in", number])) for number in (0, 1))
        assert {"ann", "ben"} <= set(user.follow(PAGE["Sign in", 2], 0).split())
        user.follow(PAGE["Sign in", 2], 1)
        assert (ann(), ben()) == (True, False)


@PAGE.followed("Share it without an entry node", "Use a reverse proxy")
@pytest.mark.needs("haproxy")
def test_a_manager_serves_the_dashboard_on_its_own_port_and_behind_a_proxy(tmp_path):
    with operator_of(tmp_path) as user:
        user.follow(PAGE["Share it without an entry node"])
        user.type(f"export CURL_CA_BUNDLE={PAGE.quoted('certs/')}")
        sign_in(user, user.type("stackd ui invite ben"))

        certificate(user, "stackd.example.org")
        user.type("cat chain.pem key.pem > pair.pem; export CURL_CA_BUNDLE=chain.pem")
        user.follow(PAGE["Use a reverse proxy"])
        with running(user, f"haproxy -n 50 -f {user.write('proxy.cfg', PROXY)}", 443):
            sign_in(user, user.type("stackd ui invite ben"))
