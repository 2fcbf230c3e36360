"""Image references, platform selection and config parsing."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.images.model import (
    Descriptor,
    Image,
    ImageConfig,
    Platform,
    extract_settings,
    parse_json,
    parse_platform,
    select_manifest,
)
from stackd.images.reference import matches, normalize_image_name, parse_reference

ONE, TWO = f"sha256:{'1' * 64}", f"sha256:{'2' * 64}"


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("python", "python:latest"),
        ("docker.io/library/python:3", "python:3"),
        ("registry.example.com:5000/team/app", "registry.example.com:5000/team/app:latest"),
        (f"registry.example.com:5000/app:1@{ONE}", f"registry.example.com:5000/app@{ONE}"),
    ],
)
def test_image_names_are_normalized_to_one_form(text: str, name: str) -> None:
    assert normalize_image_name(text) == normalize_image_name(name) == name


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("python", ("docker.io", "library/python", "latest")),
        ("team/app:1", ("docker.io", "team/app", "1")),
        ("localhost/app:1", ("localhost", "app", "1")),
        ("127.0.0.1:5000/a/b/c", ("127.0.0.1:5000", "a/b/c", "latest")),
        (f"registry.example.com/app:1@{ONE}", ("registry.example.com", "app", ONE)),
    ],
)
def test_image_name_is_split_into_registry_repository_and_version(text: str, place: tuple[str, str, str]) -> None:
    assert parse_reference(text) == place


def test_image_reference_matches_by_digest_or_id() -> None:
    image = Image(name="team/app:1", id="a" * 64, digest=ONE)
    assert matches(f"team/app:9@{ONE}", image)
    assert matches("a" * 64, image)
    assert matches(f"sha256:{'a' * 64}", image)
    assert not matches(f"team/app@{TWO}", image)
    assert not matches(f"other/app@{ONE}", image)
    assert not matches("team/app:2", image)


@pytest.mark.parametrize(
    ("wanted", "machine", "platform"),
    [
        ("", "x86_64", "linux/amd64"),
        ("", "aarch64", "linux/arm64/v8"),
        ("linux/arm64", "x86_64", "linux/arm64"),
        ("linux/x86_64", "x86_64", "linux/amd64"),
        ("linux/arm", "armv6l", "linux/arm/v6"),
        ("", "riscv64", "linux/riscv64"),
    ],
)
def test_image_platform_defaults_to_the_host_machine(wanted: str, machine: str, platform: str) -> None:
    assert str(parse_platform(wanted, machine)) == platform


def index(*platforms: str) -> list[Descriptor]:
    return [Descriptor(f"sha256:{number:064}", platform=Platform(*text.split("/"))) for number, text in enumerate(platforms)]


def test_manifest_selection_picks_the_newest_compatible_variant() -> None:
    arms = index("linux/arm/v5", "linux/arm/v7", "linux/arm/v6", "linux/amd64", "unknown/unknown")
    assert select_manifest(arms, Platform("linux", "arm", "v6"), "app").platform == Platform("linux", "arm", "v6")
    assert select_manifest(arms, Platform("linux", "arm", "v7"), "app").platform == Platform("linux", "arm", "v7")
    assert select_manifest(index("linux/arm64"), Platform("linux", "arm64", "v8"), "app")
    with pytest.raises(StackdError, match="no manifest for linux/s390x, only for linux/amd64, linux/arm/v5") as refused:
        select_manifest(arms, Platform("linux", "s390x"), "app")
    assert refused.value.code == "image.platform"


def test_image_config_accepts_null_fields_and_rejects_malformed_json() -> None:
    bare = parse_json(b'{"rootfs": {"diff_ids": []}, "config": {"Entrypoint": null, "Volumes": null}}', ImageConfig, "it")
    assert extract_settings(bare).entrypoint == ()
    for text in (
        b"",
        b"[]",
        b'{"rootfs": {"diff_ids": ["../../etc"]}}',
        b'{"rootfs": {}, "config": {"Cmd": "sh"}}',
        b"[" * 9999,
    ):
        with pytest.raises(StackdError) as refused:
            parse_json(text, ImageConfig, "it")
        assert refused.value.code == "image.malformed"


def test_image_health_check_uses_the_shell_from_the_image_config() -> None:
    said = b'{"Healthcheck": {"Test": ["CMD-SHELL", "true"], "Retries": 2}, "Shell": ["/bin/bash", "-c"]}'
    check = extract_settings(parse_json(b'{"rootfs": {}, "config": ' + said + b"}", ImageConfig, "it")).healthcheck
    assert check is not None
    assert (check.test, check.retries) == (("CMD", "/bin/bash", "-c", "true"), 2)
