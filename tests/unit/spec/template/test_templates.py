"""Tests of the subset of Go's text/template that stack files use."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from stackd.spec.template import TemplateError, parse, render

CONTEXT = {"Service": {"Name": "shop_web", "Labels": {"b": "2", "a": "1"}}, "Task": {"Slot": "3"}}


def filled(text: str) -> str:
    return render(parse(text), CONTEXT)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("plain { text }", "plain { text }"),
        ("{{.Service.Name}}-{{.Task.Slot}}", "shop_web-3"),
        ("a {{- `b` -}} c", "abc"),
        ("a{{/* }} no */}}b", "ab"),
        ('{{"}}"}}', "}}"),
        ('{{index .Service.Labels "a"}}', "1"),
        ('{{index .Service.Labels "absent"}}', ""),
        ("{{(index .Service.Labels `a`)}}", "1"),
        ("{{.Service.Labels}}", "map[a:1 b:2]"),
        ('{{if eq .Task.Slot "1" "3"}}yes{{else}}no{{end}}', "yes"),
        ("{{if eq 1 2}}a{{else if eq 1 1}}b{{else}}c{{end}}", "b"),
        ("{{if not .Service.Labels}}none{{end}}", ""),
        ("{{range $key, $value := .Service.Labels}}{{$key}}={{$value}};{{end}}", "a=1;b=2;"),
        ("{{range .Service.Labels}}{{.}}{{else}}none{{end}}", "12"),
        ("{{with .Service}}{{.Name}} {{$.Task.Slot}}{{end}}", "shop_web 3"),
        ("{{$x := `q`}}{{if true}}{{$x = `r`}}{{end}}{{$x}}", "r"),
        ('{{.Service.Name | printf "%s-%s" "x"}}', "x-shop_web"),
        ('{{printf "%03d|%5s|%-3s|%q|%x|%%" 5 "a" "b" "c" 255}}', '005|    a|b  |"c"|ff|%'),
        ('{{join "," "a" "b" "c"}}', "a,b,c"),
        ('{{and 1 0 (len 5)}}{{or 0 "x" (len 5)}}', "0x"),
        ("{{len .Service.Labels}} {{slice .Service.Name 0 4}} {{lt 1 2}} {{html `<a>`}}", "2 shop true &lt;a&gt;"),
        ('{{"tab\\there"}}', "tab\there"),
    ],
)
def test_templates_render_like_go(text: str, expected: str) -> None:
    assert filled(text) == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("{{.Foo}}", "unknown field Foo; available fields: Service, Task"),
        ("{{.Service.Labels.absent}}", "unknown field absent; available fields: a, b"),
        ("{{.Task.Slot.x}}", "can't evaluate field x of a string"),
        ("{{.Task.Slot", "unclosed action"),
        ("{{/* comment", "unclosed comment"),
        ("{{}}", "missing value for command"),
        ("{{if .Task}}", "{{if .Task}} has no {{end}}"),
        ("{{end}}", "unexpected {{end}}"),
        ("{{foo}}", 'function "foo" not defined'),
        ("{{$y}}", "undefined variable $y"),
        ("{{with $y := 1}}{{end}}{{$y}}", "undefined variable $y"),
        ("{{1 2}}", "cannot pass arguments to a non-function in {{1 2}}"),
        ("{{1 | 2}}", "only a function can follow | in {{1 | 2}}"),
        ('{{define "x"}}{{end}}', "{{define}} is not supported"),
        ("{{len}}", "wrong number of arguments for len"),
        ("{{len 5}}", "len: a number has no length"),
        ("{{eq 1 `1`}}", "eq: incompatible types for comparison"),
        ('{{printf "%d" `x`}}', "printf: %d cannot format a string"),
        ('{{printf "%9999s" `x`}}', "printf: %9999s is too wide"),
        ("{{range .Task.Slot}}{{end}}", "range can't iterate over a string"),
        ("{{" + "(" * 60 + "1" + ")" * 60 + "}}", "parentheses are nested too deeply"),
        ("{{if 1}}" * 60 + "{{end}}" * 60, "blocks are nested too deeply"),
    ],
)
def test_invalid_template_reports_the_reason(text: str, reason: str) -> None:
    with pytest.raises(TemplateError) as error:
        filled(text)
    assert str(error.value) == f"template: {reason}"


def test_template_errors_never_include_values() -> None:
    for text in (
        "{{.Secret.x}}",
        "{{len 1 .Secret}}",
        "{{range .Secret}}{{end}}",
        "{{lt .Secret 1}}",
        '{{printf "%d" .Secret}}',
    ):
        with pytest.raises(TemplateError) as error:
            render(parse(text), {"Secret": "hunter2"})
        assert "hunter2" not in str(error.value)


@given(st.text(alphabet='{}().$|:=-/* "`abN1,if end range with else\n', max_size=60))
def test_arbitrary_template_text_renders_or_raises_template_error(text: str) -> None:
    try:
        result = filled(text)
    except TemplateError:
        return
    assert isinstance(result, str)


@given(st.text())
def test_template_without_actions_renders_unchanged(text: str) -> None:
    if "{{" not in text:
        assert filled(text) == text
