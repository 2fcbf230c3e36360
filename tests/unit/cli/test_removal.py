"""Removing an application asks on a terminal, and only for what the cluster would do."""

import io

import pytest

from stackd.api.control.service import REMOVE_STACK
from stackd.api.control.sources import REMOVE_SOURCE
from stackd.api.views import VolumeView
from stackd.base.errors import Refused
from tests.support.fakes.control_service import a_service, a_source, a_stack, a_status

REMOVE = ("source", "rm", "main", "--with-stacks")


def has_removed(stackd):
    return any(method in (REMOVE_SOURCE, REMOVE_STACK) for method, _ in stackd.control.calls)


def a_volume(name, *users):
    return VolumeView(name=name, node="east", node_id="n1", node_state="ready", state="current", used_by=users, since=None)


@pytest.mark.parametrize("answer", ["y", "n"])
def test_terminal_gets_the_list_and_a_question(stackd, monkeypatch, answer):
    stackd.interactive = True
    stackd.control.service_list = (a_service(),)
    stackd.control.volume_list = [a_volume("uploads", "shop_web.1"), a_volume("shop_old"), a_volume("blog_db", "blog_db.1")]
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))
    ended = stackd(*REMOVE)
    text = ended.out + ended.err
    assert "removes the services shop_web\n" in text
    assert "keeps the volume uploads on east\n  keeps the volume shop_old on east\n" in text
    assert "blog" not in text
    assert has_removed(stackd) == (ended.code == 0) == (answer == "y")


def test_list_names_the_volumes_that_go_with_the_previews(stackd, monkeypatch):
    stackd.interactive = True
    sources = a_source(), a_source(name="main-pr-7", preview_of="main"), a_source(name="blog-pr-1", preview_of="blog")
    stacks = a_stack(), a_stack(name="shop-pr-7", source="main-pr-7"), a_stack(name="blog-pr-1", source="blog-pr-1")
    stackd.control.state = a_status(sources=sources, stacks=stacks)
    stackd.control.volume_list = [a_volume("shop-pr-7_db"), a_volume("blog-pr-1_db")]
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    ended = stackd(*REMOVE)
    assert "deletes the volume shop-pr-7_db" in ended.out + ended.err
    assert "blog" not in ended.out + ended.err


@pytest.mark.parametrize(("is_terminal", "command"), [(False, REMOVE), (True, (*REMOVE, "--yes")), (True, REMOVE[:-1])])
def test_scripts_and_harmless_removals_are_not_asked(stackd, is_terminal, command):
    stackd.interactive = is_terminal
    ended = stackd(*command)
    assert (ended.code, ended.out, ended.err) == (0, "main\n", "")


def test_followed_source_is_refused_before_the_question(stackd):
    stackd.interactive = True
    stackd.control.state = a_status(sources=(a_source(), a_source(name="live", after="main")))
    assert "`stackd source update live --no-after`" in stackd(*REMOVE).err
    assert not has_removed(stackd)


@pytest.mark.parametrize("is_terminal", [True, False])
@pytest.mark.parametrize(
    ("stacks", "hint"), [(("shop",), "`stackd source rm main --with-stacks`"), (("blog", "shop"), "delete shop/stack.yaml")]
)
def test_hint_for_a_sources_stack_removes_no_other(stackd, is_terminal, stacks, hint):
    def refuse(_request):
        raise Refused("deploy.owned", "it is owned")

    stackd.interactive = is_terminal
    stackd.control.handlers[REMOVE_STACK] = refuse
    stackd.control.state = a_status(sources=(a_source(stacks=stacks),))
    ended = stackd("stack", "rm", "shop")
    assert ended.code == 3
    assert hint in ended.err
