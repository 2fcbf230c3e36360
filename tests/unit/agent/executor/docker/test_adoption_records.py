"""Adoption records survive a daemon restart, and offers expire."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from stackd.agent.executor.docker.adoption.records import (
    OFFER_SECONDS,
    AdoptedContainer,
    AdoptionStore,
    ContainerOffer,
    ReplacedContainer,
)
from stackd.base.ids import TaskId

WEB = AdoptedContainer(
    task=TaskId("t1"), stack="shop", container="c1", name="shop-web-1", restart={"Name": "always"}, networks=("n",)
)
DB = ReplacedContainer(task=TaskId("t2"), stack="shop", container="c2", name="shop-db-1", restart={"Name": "no"})


def test_records_of_containers_taken_over_from_compose_survive_a_daemon_restart(tmp_path: Path) -> None:
    store = AdoptionStore(tmp_path / "taken.json")
    store.offer(
        {
            "shop_web.1": ContainerOffer(container="c1", at=time.time()),
            "shop_db.1": ContainerOffer(container="c2", at=time.time()),
        }
    )
    store.record_adopted("shop_web.1", WEB)
    store.record_replaced("shop_db.1", DB)
    for known in (store, AdoptionStore(tmp_path / "taken.json")):
        assert (known.adopted_by(WEB.task), known.replaced_by(DB.task)) == (WEB, DB)
        assert known.containers == {"c1", "c2"}
        assert (known.offered("shop_web.1"), known.offered("shop_db.1")) == (None, None)


def test_reservation_of_a_compose_container_for_takeover_expires_after_a_timeout(tmp_path: Path) -> None:
    store = AdoptionStore(tmp_path / "taken.json")
    store.offer({"shop_web.1": ContainerOffer(container="c1", at=time.time() - OFFER_SECONDS)})
    assert store.offered("shop_web.1") is None


def test_handing_containers_back_to_compose_affects_only_the_given_stack(tmp_path: Path) -> None:
    store = AdoptionStore(tmp_path / "taken.json")
    store.record_adopted("shop_web.1", WEB)
    store.release("other", True)
    assert store.adopted == (WEB,)
    store.release("shop", True)
    assert [one.released for one in store.adopted] == [True]
    store.forget("c1")
    assert AdoptionStore(tmp_path / "taken.json").adopted == ()


def test_saving_container_takeover_records_fsyncs_both_the_file_and_its_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    monkeypatch.setattr("os.fsync", lambda descriptor: synced.append(Path(f"/proc/self/fd/{descriptor}").readlink()))
    AdoptionStore(tmp_path / "taken.json").offer({})
    assert synced == [tmp_path / "taken.json.new", tmp_path]
