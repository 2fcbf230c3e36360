"""A remedy fits the source of the failed stack."""

import pytest
from msgspec.structs import replace

from stackd.base.remedies import RemedyKind
from stackd.engine.admit.inputs import PutSource, ReportSource
from stackd.engine.state.values import SourceKind
from stackd.manager.views.remedies import fix_of_source, stack_rollback_command
from tests.support.builders.engine import CRASHING, TEST_USER
from tests.unit.engine.releases.revert_support import a_cluster_with_source, commit


@pytest.mark.parametrize(("kind", "expected"), [(SourceKind.GIT, RemedyKind.PUSH), (SourceKind.DIRECTORY, RemedyKind.EDIT)])
def test_fix_is_a_push_or_an_edit(kind, expected):
    view = a_cluster_with_source().view
    assert fix_of_source(view, replace(view.sources.get("infra"), kind=kind)).kind is expected


def test_fix_for_release_tags_names_the_highest_also_behind_staging():
    cluster = a_cluster_with_source()
    staging = replace(cluster.view.sources.get("infra"), ref="tags:v*")
    cluster.submit(PutSource(source=staging, principal=TEST_USER))
    cluster.submit(ReportSource(name="infra", seen="bad", tag="v2.0.0"))
    production = replace(staging, name="live", ref="", after="infra")
    for source in (staging, production):
        assert fix_of_source(cluster.view, source).text == "push a fix with a tag above v2.0.0, or delete v2.0.0"


@pytest.mark.parametrize(("images", "command"), [(("v1", "v2"), "stackd rollback shop --to 1"), (("v1",), "")])
def test_rollback_after_a_revert_names_its_target(images, command):
    cluster = a_cluster_with_source()
    for image in images:
        commit(cluster, image, image)
        cluster.settle()
    assert stack_rollback_command(cluster.view, "shop") == "stackd rollback shop"
    commit(cluster, "bad", CRASHING)
    cluster.rounds(60)
    assert stack_rollback_command(cluster.view, "shop") == command
