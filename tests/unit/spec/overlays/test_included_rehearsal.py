"""A stack has one `x-stackd.rehearse`, also if its files include others."""

import pytest

from stackd.base.errors import SpecErrors
from tests.support.builders.spec import load

PART = b"""
x-stackd: {rehearse: {services: [%s]}}
services: {db: {image: db, volumes: ["data:/data"], x-stackd: {backup: {schedule: "@daily"}}}}
volumes: {data: {}}
"""
STACK = "include: [part.yaml]\nservices: {web: {image: web}}\n"


@pytest.mark.parametrize(("own", "rehearsed"), [("", "db"), ("x-stackd: {rehearse: {services: [web]}}", "web")])
def test_included_rehearsal_applies_unless_the_stack_has_its_own(own, rehearsed):
    db, _ = load(STACK + own, files={"part.yaml": PART % b"db"}).spec.services
    assert db.settings.rehearse.services == (rehearsed,)


def test_included_rehearsal_is_checked():
    with pytest.raises(SpecErrors) as caught:
        load(STACK, files={"part.yaml": PART % b"typo"})
    (problem,) = caught.value.problems
    assert problem.code == "spec.rehearse.bad"
    assert problem.position.file.endswith("part.yaml")
