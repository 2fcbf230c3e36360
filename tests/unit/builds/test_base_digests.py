from stackd.builds.base_digests import BaseDigests

ONE, TWO = (f"sha256:{digit * 64}" for digit in "12")


def test_digests_come_from_buildkits_steps_or_from_a_pulled_image():
    digests = BaseDigests(["python", "a.test/tool:1", "own:1", "pulled:1", f"pinned:1@{ONE}"])
    for line in (
        f"#5 [build 1/2] FROM docker.io/library/python@{ONE}",
        f"#6 FROM a.test/tool:1@{ONE}",
        f"#7 0.31 FROM a.test/tool:1@{TWO}",
        f"#8 [1/2] FROM docker.io/library/own:1@{ONE}",
        f"#9 [1/2] FROM docker.io/library/pinned:1@{ONE}",
    ):
        digests.read_line(line)
    digests.read_details("own:1", {"RepoDigests": []})
    digests.read_details("pulled:1", {"RepoDigests": [f"pulled@{TWO}", f"other@{ONE}"]})

    assert digests.pairs() == (("a.test/tool:1", ONE), ("pulled:1", TWO), ("python:latest", ONE))
