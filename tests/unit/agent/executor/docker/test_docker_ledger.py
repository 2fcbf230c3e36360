"""Adoption records survive a daemon restart, and offers expire."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from stackd.agent.executor.docker.adoption.records import OFFER_SECONDS, Ledger, Offer, Replaced, Taken
from stackd.base.ids import TaskId

WEB = Taken(task=TaskId("t1"), stack="shop", container="c1", name="shop-web-1", restart={"Name": "always"}, networks=("n",))
DB = Replaced(task=TaskId("t2"), stack="shop", container="c2", name="shop-db-1", restart={"Name": "no"})


def test_adoption_records_survive_a_daemon_restart(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path / "taken.json")
    ledger.offer({"shop_web.1": Offer(container="c1", at=time.time()), "shop_db.1": Offer(container="c2", at=time.time())})
    ledger.take("shop_web.1", WEB)
    ledger.replace("shop_db.1", DB)
    for known in (ledger, Ledger(tmp_path / "taken.json")):
        assert (known.of_task(WEB.task), known.replaced_by(DB.task)) == (WEB, DB)
        assert known.containers == {"c1", "c2"}
        assert (known.offered("shop_web.1"), known.offered("shop_db.1")) == (None, None)


def test_adoption_offer_expires(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path / "taken.json")
    ledger.offer({"shop_web.1": Offer(container="c1", at=time.time() - OFFER_SECONDS)})
    assert ledger.offered("shop_web.1") is None


def test_releasing_a_stack_affects_only_its_own_adopted_containers(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path / "taken.json")
    ledger.take("shop_web.1", WEB)
    ledger.release("other", True)
    assert ledger.taken == (WEB,)
    ledger.release("shop", True)
    assert [one.released for one in ledger.taken] == [True]
    ledger.forget("c1")
    assert Ledger(tmp_path / "taken.json").taken == ()


def test_adoption_records_sync_both_the_file_and_its_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[Path] = []
    monkeypatch.setattr("os.fsync", lambda descriptor: synced.append(Path(f"/proc/self/fd/{descriptor}").readlink()))
    Ledger(tmp_path / "taken.json").offer({})
    assert synced == [tmp_path / "taken.json.new", tmp_path]
