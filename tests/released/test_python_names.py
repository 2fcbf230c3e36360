"""Programs that import `stackd.api` or `stackd.spec` of a recorded release still find every name."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.released.python_names import public_names, why_broken
from tests.released.releases import RECORDED, RELEASES

pytestmark = pytest.mark.quick

LOST_BEFORE_E7D1E62 = (
    "stackd.api.cluster:ClusterHandler",
    "stackd.api.control:ControlHandler",
    "stackd.api.forward:",
    "stackd.api.local:NodeHandler",
    "stackd.api.server:",
    "stackd.spec.document:Said",
    "stackd.spec.environment:parse(",
)
"""Prefixes of names of 9bf87d6 that e7d1e62 had already removed or changed."""


@pytest.mark.parametrize("release", RELEASES)
def test_every_public_name_of_a_release_still_imports_and_takes_the_same_arguments(release):
    names = (RECORDED / release / "python_names.txt").read_text().splitlines()
    lost = LOST_BEFORE_E7D1E62 if release == "9bf87d6" else ()
    assert len(names) > 1000 or "stackd.client:Client" in names
    assert [why for name in names if not name.startswith(lost) and (why := why_broken(name))] == []


def test_python_name_check_accepts_every_current_public_name():
    assert [why for name in public_names() if (why := why_broken(name))] == []


@pytest.mark.parametrize(
    "name",
    [
        "stackd.api.absent:Client",
        "stackd.api.client:Absent",
        "stackd.api.client:Client.absent(self)",
        "stackd.api.client:Client.call(self, request, method)",
        "stackd.api.client:Client.call(self)",
        "stackd.api.client:Client.call(self, method, request, *absent=)",
    ],
)
def test_python_name_check_reports_a_removed_name_or_a_changed_signature(name):
    assert why_broken(name).startswith(name)


@pytest.mark.parametrize(
    "program",
    [
        "from stackd.api.client import Client; import stackd.api.transport.client as new; assert Client is new.Client",
        "import stackd.api.local; assert stackd.api.local.UNLOCK.name == 'Unlock'",
        "from stackd.api import control, method; assert isinstance(control.NODES, method.Unary)",
        "from stackd.api.control import *; assert (NODES.name, LOGS.name) == ('Nodes', 'Logs')",
        "from stackd.api.control.service import *; assert {NODES.name, LOGS.name} < {method.name for method in METHODS}",
        "from stackd.api.control import Caller, why; assert why.__name__ == 'stackd.api.control.why'",
    ],
)
def test_former_stackd_api_names_import_in_a_fresh_interpreter_with_every_import_form(program):
    subprocess.run([sys.executable, "-c", program], check=True)
