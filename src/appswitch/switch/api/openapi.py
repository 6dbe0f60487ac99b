"""Generates the OpenAPI 3.1 description of the HTTP API from its routes and the types in `documents`."""

import inspect
import types
from typing import Annotated, Any, NotRequired, Union, get_args, get_origin, is_typeddict

from appswitch import __version__
from appswitch.switch.api import metrics
from appswitch.switch.api.documents import Error
from appswitch.switch.api.routes import ROUTES, ApiRoute, Parameter
from appswitch.switch.api.web import JSON, JSON_LINES

PATH = "/openapi.json"
Schema = dict[str, Any]
_SCALAR_TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", types.NoneType: "null"}


def description() -> Schema:
    schemas: dict[str, Schema] = {}
    paths = {route.path: {"get": _operation(route, schemas)} for route in ROUTES}
    text = {"schema": {"type": "string"}}
    paths[metrics.PATH] = _simple_path("metrics", "The metrics.", {metrics.OPENMETRICS: text, metrics.PROMETHEUS: text})
    paths[PATH] = _simple_path("openapi", "This description.", {JSON: {"schema": {"type": "object"}}})
    about = "HTTP on the Unix socket api.sock in the switch's run directory. Later versions may add keys to objects."
    return {
        "openapi": "3.1.0",
        "info": {"title": "AppSwitch", "version": __version__, "description": about},
        "paths": paths,
        "components": {"schemas": dict(sorted(schemas.items()))},
    }


def _simple_path(name: str, summary: str, content: Schema) -> Schema:
    """Return the path item of an endpoint that has no parameters and is not in `ROUTES`."""
    responses = {"200": {"description": summary, "content": content}}
    return {"get": {"operationId": name, "summary": summary, "responses": responses}}


def _operation(route: ApiRoute, schemas: dict[str, Schema]) -> Schema:
    return {
        "operationId": route.name,
        "summary": route.summary,
        "parameters": [_parameter(route, parameter) for parameter in route.parameters],
        "responses": {
            "200": {
                "description": f"What `appswitch {route.command} -o json` prints.",
                "content": {JSON_LINES if route.stream else JSON: {"schema": _schema(route.document, schemas)}},
            },
            "default": {"description": "Refused.", "content": {JSON: {"schema": _schema(Error, schemas)}}},
        },
    }


def _parameter(route: ApiRoute, parameter: Parameter) -> Schema:
    in_path = route.has_in_path(parameter)
    schema = _schema(parameter.kind, {})
    if parameter.kind is int:
        schema |= {"minimum": 1, "maximum": parameter.maximum}
    if parameter.choices:
        schema.get("items", schema)["enum"] = list(parameter.choices)
    return {
        "name": parameter.name,
        "in": "path" if in_path else "query",
        "required": in_path,
        "description": parameter.description,
        "schema": schema,
    }


def _schema(kind: Any, schemas: dict[str, Schema]) -> Schema:
    """Return the JSON Schema of a Python type. Each TypedDict is added to `schemas` and referenced from there."""
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is NotRequired:
        return _schema(arguments[0], schemas)
    if origin is Annotated:
        return _schema(arguments[0], schemas) | {"description": arguments[-1]}
    if origin in (Union, types.UnionType):
        return {"anyOf": [_schema(argument, schemas) for argument in arguments]}
    if origin is list:
        return {"type": "array", "items": _schema(arguments[0], schemas)}
    if origin is dict:
        return {"type": "object", "additionalProperties": _schema(arguments[1], schemas)}
    if is_typeddict(kind):
        schemas[kind.__name__] = {
            "type": "object",
            "description": inspect.getdoc(kind),
            "properties": {key: _schema(value, schemas) for key, value in kind.__annotations__.items()},
            "required": sorted(kind.__required_keys__),
        }
        return {"$ref": f"#/components/schemas/{kind.__name__}"}
    return {} if kind is Any else {"type": _SCALAR_TYPES[kind]}
