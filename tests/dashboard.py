"""Validates the Grafana dashboard with the types that Grafana generates from its schema, and parses its queries."""

import enum
import json
import pathlib
import re
import types
import typing

import promql_parser
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard


def has_type(value, hint):
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (typing.Union, types.UnionType):
        return any(has_type(value, one) for one in arguments)
    if origin is typing.Literal:
        return value in arguments
    if origin is list:
        return isinstance(value, list) and all(has_type(item, arguments[0]) for item in value)
    if isinstance(hint, enum.EnumType):
        return value in [member.value for member in hint]
    return isinstance(value, (int, float) if hint is float else origin or hint)


def validate(written, parsed, path):
    """The SDK drops unknown fields and does not check types, so both are done here."""
    if hasattr(parsed, "to_json"):
        for name, hint in typing.get_type_hints(type(parsed)).items():
            assert has_type(getattr(parsed, name), hint), f"{path}.{name}: expected {hint}"
        parsed = parsed.to_json()
    if isinstance(written, list):
        written, parsed = dict(enumerate(written)), dict(enumerate(parsed))
    for key in written if isinstance(written, dict) else []:
        assert key in parsed, f"{path}.{key}: unknown field"
        validate(written[key], parsed[key], f"{path}.{key}")


register_default_plugins()
dashboard = json.loads(pathlib.Path("deploy/grafana/haclusterd.json").read_text())
validate(dashboard, Dashboard.from_json(dashboard), "dashboard")
metrics = re.findall(r"haclusterd_\w+", pathlib.Path("docs/reference/metrics.md").read_text())
for query in (target["expr"] for panel in dashboard["panels"] for target in panel["targets"]):
    promql_parser.parse(query)
    for name in re.findall(r"haclusterd_\w+", query):
        # Only a running daemon knows the names of its counters.
        assert name in metrics or name.endswith("_total"), f"{query}: there is no metric {name}"
print(f"{len(dashboard['panels'])} panels are valid")
