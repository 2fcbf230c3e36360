"""The hint for a service name that is too long leads to a stack that loads."""

import re

import pytest


@pytest.mark.parametrize("options", [(), ("--suffix", "-staging")])
def test_proposed_stack_name_fits_every_service_and_the_suffix(stackd, tmp_path, options):
    file = tmp_path / "error-tracker-self-hosted.yaml"
    file.write_text(text := f"services: {{{'a' * 40}: {{image: a}}, {'b' * 49}: {{image: b}}}}")
    command = ("validate", "-f", str(file), *options)
    refused = stackd(*command)
    ((line, name),) = set(re.findall(r"`(name: \S+)`.*`-p (\S+)`", refused.out + refused.err))
    assert stackd(*command, "-p", name).code == 0
    file.write_text(f"{line}\n{text}")
    assert stackd(*command).code == 0
