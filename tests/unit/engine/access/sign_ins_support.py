"""Helpers that `test_sign_ins.py` shares with other tests."""

from __future__ import annotations

from stackd.base.time import HOUR, MINUTE
from stackd.engine.state.model.sign_ins import SignIn
from stackd.engine.state.values import UserRole
from tests.support.builders.engine import TEST_USER


def a_link(cluster, id, user="ann"):
    return SignIn(
        id=id,
        digest=b"code",
        user=user,
        generation=cluster.view.users[user].generation,
        max_role=UserRole.ADMIN,
        created_by=TEST_USER,
        until=cluster.now + MINUTE,
        stay_ns=HOUR,
    )
