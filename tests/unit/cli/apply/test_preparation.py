"""`apply --build` deploys the images that it has built."""

from types import SimpleNamespace

from stackd.cli.apply import build
from stackd.cli.apply.preparation import StackSelection, prepare
from tests.support.builders.sources import write


def test_built_image_replaces_that_of_its_service_and_is_listed_for_pushing(tmp_path, monkeypatch):
    write(tmp_path, {"stack.yaml": "name: shop\nservices: {web: {image: web, build: .}}\n", "Dockerfile": "FROM scratch\n"})
    monkeypatch.setattr(build.ImageBuild, "run", lambda _: "1234")
    monkeypatch.setattr(build, "tag_by_content", lambda _, image_id, repository: f"{repository}:{image_id}")
    user = SimpleNamespace(review=print, note=print, warn=print)
    prepared = prepare(StackSelection((str(tmp_path / "stack.yaml"),)), {}, user, builds=True)
    assert prepared.images == ("web:1234",)
    assert prepared.files[0].spec.services[0].task.container.image == "web:1234"
