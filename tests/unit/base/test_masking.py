"""The plain words of a value are masked where splitting has left them, and not inside unrelated names."""

import pytest

from stackd.base.masking import Mask


@pytest.mark.parametrize(
    ("value", "text", "shown"),
    [
        ("Default Project", "/srv/supabase-project/db on shop_default", "/srv/supabase-project/db on shop_default"),
        ("my project", "/srv/project and shop-project", "/srv/project and shop-project"),
        ("Default Project", "--name default project", "--name ${X}"),
        ("Default Project", '["--name=Default", "Project"]', '["--name=${X}", "${X}"]'),
        ("correct horse battery", '["-pcorrect", "horse", "battery"]', '["-p${X}", "${X}", "${X}"]'),
        ("Bearer s3cr3t", "token-s3cr3t-1", "token-${X}-1"),
        ("Project", "project.example.org", "${X}.example.org"),
    ],
)
def test_word_of_a_value_is_masked_only_where_it_may_come_from_the_value(value, text, shown):
    assert Mask.of_variables([("X", value)])(text) == shown
