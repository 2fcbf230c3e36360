import pytest

from stackd.launch.image_contents import Copy, read_stages


@pytest.mark.parametrize(
    "text",
    [
        "# escape=`\nFROM a\nCOPY src `\n  /app\n",
        "FROM a\nRUN echo $((1<<bits)) '<<END'\nCOPY src /app\n",
        "FROM a\nCOPY <<-'A' <<B /etc/\n\tFROM b\n\tA\nFROM c\nB\nCOPY src /app\n",
        "FROM a\nCOPY src /a\\\npp \\\n",
        'ARG NOTE="no DIR=/x" DIR=/app\nFROM a\nARG DIR\nENV OPTIONS -D DIR=/y\nCOPY src $DIR\n',
    ],
    ids=["escape directive", "no here-document", "two here-documents", "continuations", "assignments"],
)
def test_a_copy_is_found_in_each_syntax_that_docker_accepts(text):
    (stage,) = read_stages(text)
    assert stage.copies[-1] == Copy("src", "/app")


def test_steps_have_their_continuations_and_scripts_but_no_comments():
    (stage,) = read_stages("FROM a\nRUN npm \\\n\tci\nRUN <<END\n# yarn build\nmake\nEND\n")
    assert stage.steps == ["npm ci", "<<END\nmake"]
