"""A plan mentions `volumes.shared` where it would help, and never for a database."""

import json

import pytest

from tests.explore.inner_tiers_support import play, stack

UPLOADS = {"volumes": ["files:/app/media"]}


@pytest.mark.parametrize(
    ("options", "is_mentioned"),
    [
        ({"keys": UPLOADS}, True),
        ({"keys": UPLOADS, "volumes": {"shared": ["/app/media"]}}, False),
        ({"keys": UPLOADS | {"environment": {"DB": "/app/media/app.sqlite3"}}}, False),
        ({"keys": UPLOADS | {"command": ["mysqld"]}}, False),
    ],
)
def test_a_plan_names_the_mount_that_prevents_start_first(options, is_mentioned):
    def file(image):
        return json.dumps(json.loads(stack(image, **options)) | {"volumes": {"files": {}}})

    async def story(cluster):
        output = " ".join((await cluster.run_on_file("plan", file("app:2"))).output.split())
        assert ("`x-stackd: {volumes: {shared: [/app/media]}}` lets it start first" in output) == is_mentioned
        assert ("go to ready tasks throughout; those in progress get 60 s" in output) == ("volumes" in options)

    play(file("app:1"), story)
