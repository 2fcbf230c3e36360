"""The subset of Go's text/template that stack files use: `{{.Service.Name}}` in a setting, `{{env "X"}}` in a config.

lex         splits text into tokens
parse       builds the syntax tree and finds all syntax errors
evaluate    renders the tree with values
functions   the built-in functions
"""

from stackd.spec.template.evaluate import render
from stackd.spec.template.functions import FUNCTIONS, Function
from stackd.spec.template.lex import TemplateError
from stackd.spec.template.parse import Template, parse

__all__ = ["FUNCTIONS", "Function", "Template", "TemplateError", "parse", "render"]
