"""Reports out-of-range numbers in labels and network driver options, which the cluster would reject, at their position in the
stack file.

The cluster still accepts such a value if the deployed service or network already has it. The parser cannot know that, so this
is a warning. A number too long for 64 bits is an error, because no cluster can run with it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from stackd.base.numbers import UINT64_MAX, whole_number
from stackd.base.records import pairs
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import StackDocument
from stackd.spec.stack import NetworkSpec
from stackd.spec.validation import InvalidValue, invalid_in_network, invalid_labels

_DIGITS = re.compile(r"\d+")


def check_text_numbers(document: StackDocument, problems: PathProblems) -> None:
    for service in document.services.values():
        for section, labels in (("labels", service.labels), ("deploy.labels", service.deploy.labels)):
            _report(f"{service.path}.{section}", labels, invalid_labels(labels), problems)
    for key, network in document.networks.items():
        spec = NetworkSpec(name=key, driver=network.driver or "overlay", driver_options=pairs(network.driver_opts))
        _report(f"networks.{key}.driver_opts", network.driver_opts, invalid_in_network(spec), problems)


def _report(path: str, values: Mapping[str, str], found: Iterable[InvalidValue], problems: PathProblems) -> None:
    for one in found:
        message, at = f"{path}: {one.message}", f"{path}.{one.key}"
        if any(whole_number(digits, most=UINT64_MAX) is None for digits in _DIGITS.findall(values[one.key])):
            problems.error(one.code, message, at)
        else:
            problems.warning(
                one.code,
                message,
                at,
                "use a number in the valid range; this one is accepted only if the deployed service or network already has it",
            )
