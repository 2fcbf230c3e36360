"""Tests commands on local files whose `.stackd.yaml` has a mistake."""

from __future__ import annotations

import pytest

from tests.support.builders.sources import write

SHOP = {"shop/compose.yaml": "services: {web: {image: web, env_file: a.env}}", "shop/a.env": "URL=db # main\n"}


@pytest.mark.parametrize("selected", [".", "shop", "shop/compose.yaml"])
@pytest.mark.parametrize(
    "settings",
    [
        "env_file: compose\napproval: Manual\nenvironments: {live: {}}",
        "environments: {live: {approval: Manual, env_file: compose}}",
        "stacks: {shop: {only: [live], env_file: compose, approvals: manual}}\nenvironments: {live: {}}",
    ],
)
def test_mistake_is_named_and_the_other_settings_still_apply(stackd, tmp_path, settings, selected):
    write(tmp_path / "repo", {**SHOP, ".stackd.yaml": settings})
    done = stackd("config", "-f", str(tmp_path / "repo" / selected), "--environment", "live")
    assert (done.code, "URL" in done.out, "# main" in done.out, "approval" in done.err) == (0, True, False, True)


@pytest.mark.parametrize(("settings", "code"), [("dialect: Compose", 1), ("dialect: compose\nnames: [", 1), ("names: [", 0)])
def test_mistake_is_an_error_if_it_would_drop_the_dialect(stackd, tmp_path, settings, code):
    write(tmp_path / "repo", {**SHOP, ".stackd.yaml": settings})
    done = stackd("config", "-f", str(tmp_path / "repo/shop"))
    assert (done.code, ".stackd.yaml" in done.err) == (code, True)
