"""The JSON schema and the stack file reference match the tables of plain and `x-stackd` keys."""

from docs.key_reference import generated_files


def test_schema_and_reference_match_the_tables_of_keys():
    stale = [str(path) for path, text in generated_files().items() if path.read_text("utf-8") != text]
    assert stale == [], "run `make key-reference`"
