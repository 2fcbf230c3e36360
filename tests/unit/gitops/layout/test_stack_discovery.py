from __future__ import annotations

from stackd.gitops.layout.discovery import StackFile, find_stack_files


def names(*paths: str, root_name: str = "infra") -> dict[str, str]:
    found, problems = find_stack_files(paths, root_name)
    assert not problems
    return {file.path: file.name for file in found}


def test_yaml_file_in_the_repository_root_is_a_stack_named_after_the_file() -> None:
    assert names("shop.yaml", "blog.yml") == {"shop.yaml": "shop", "blog.yml": "blog"}


def test_stack_file_in_a_subdirectory_is_named_after_the_directory() -> None:
    assert names("shop/stack.yaml", "stacks/blog/compose.yml", "a/b/c/docker-compose.yaml") == {
        "shop/stack.yaml": "shop",
        "stacks/blog/compose.yml": "blog",
        "a/b/c/docker-compose.yaml": "c",
    }


def test_stack_yaml_in_the_repository_root_is_named_after_the_repository() -> None:
    assert names("stack.yaml") == {"stack.yaml": "infra"}


def test_other_yaml_files_in_subdirectories_are_not_stacks() -> None:
    assert names("shop/stack.yaml", "shop/nginx.yaml", "shop/override.yml") == {"shop/stack.yaml": "shop"}


def test_stack_discovery_skips_hidden_files_and_directories() -> None:
    assert names(".github/stack.yaml", "a/.b/compose.yaml", ".hidden.yaml", "notes.txt") == {}


def test_two_stack_files_in_one_directory_are_an_error() -> None:
    found, problems = find_stack_files(["shop/docker-compose.yml", "shop/stack.yaml"], "infra")
    assert found == (StackFile("shop/docker-compose.yml", "shop"),)
    assert [problem.code for problem in problems] == ["source.stack.ambiguous"]
    assert "shop/stack.yaml" in problems[0].message


def test_stack_discovery_is_independent_of_path_order() -> None:
    assert find_stack_files(["b.yaml", "a.yaml"], "x") == find_stack_files(["a.yaml", "b.yaml"], "x")


def test_stack_file_path_with_unprintable_characters_is_an_error() -> None:
    found, problems = find_stack_files(["bad\udcff/stack.yaml", "bad\n.yaml"], "infra")
    assert not found
    assert [problem.code for problem in problems] == ["source.path.bad"] * 2
    assert all(problem.message.isprintable() for problem in problems)


def test_override_file_next_to_a_stack_file_causes_a_warning() -> None:
    found, problems = find_stack_files(["shop/compose.yaml", "shop/compose.override.yaml", "b/compose.override.yml"], "infra")
    assert found == (StackFile("shop/compose.yaml", "shop"),)
    assert [(problem.code, problem.severity) for problem in problems] == [("source.override.ignored", "warning")]
    assert "shop/compose.override.yaml is ignored" in problems[0].message
