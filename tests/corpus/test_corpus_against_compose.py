"""Checks that real-world stack files mean the same to stackd as to the real `docker-compose`, where that accepts them."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from tests.corpus.corpus_support import folders, show
from tests.support.stack_files.compose_cli import compose_differences
from tests.support.stack_files.official_client import Comparison


@pytest.mark.needs("docker-compose")
def test_config_output_matches_docker_compose_for_every_corpus_file_that_it_accepts():
    comparison = Comparison()
    for folder in folders():
        try:
            found = compose_differences(folder / "stack.yml")
        except SpecErrors as error:
            found = [f"only stackd refuses: {problem.message}" for problem in error.problems]
        if found:
            comparison.differing[folder.name] = found
        elif found is not None:
            comparison.agreed.append(folder.name)
    show("docker-compose config", comparison)
    assert not comparison.differing
    assert comparison.agreed
