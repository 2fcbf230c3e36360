from stackd.builds.base_images import base_images

DOCKERFILE = """
# FROM commented:1
ARG REGISTRY="registry.lan:5000" TAG=1
ARG EMPTY
FROM --platform=$BUILDPLATFORM ${REGISTRY}/node:$TAG AS Assets
ARG TAG=late
from \\
  python:${EMPTY:-3.12} as python
FROM assets
FROM tools:$TARGETARCH
FROM scratch
COPY --from=0 /a /a
COPY --chown=1 --from=registry.lan/tool:2 /b /b
RUN --mount=type=bind,from=helper:3,target=/c --mount=from=assets,target=/d echo --from
"""


def test_base_images_are_found_with_the_arguments_of_the_build_and_without_its_stages():
    found = base_images(DOCKERFILE, {"TAG": "22"})

    assert found == ["registry.lan:5000/node:22", "python:3.12", "registry.lan/tool:2", "helper:3"]
