"""The JSON schema and the stack file reference match the table of plain keys."""

from docs.key_reference import generated_files


def test_schema_and_reference_match_the_table_of_plain_keys():
    stale = [str(path) for path, text in generated_files().items() if path.read_text("utf-8") != text]
    assert stale == [], "run `make key-reference`"
