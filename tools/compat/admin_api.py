"""Admin routes, their parameters and their JSON, from `/openapi.json` and from real requests."""

import http.client
import json
import socket
from typing import Any

from sandbox import TIMEOUT_S
from surface import Surface, add, add_fields

# Routes that the OpenAPI document omits.
UNDOCUMENTED = [
    "GET /",
    "GET /page.css",
    "GET /page.js",
    "GET /icon.svg",
    "GET /openapi.json",
]


def request(route: str) -> tuple[int, bytes]:
    """Sends a request without a body, such as "GET /v1/status", to the admin socket."""
    method, path = route.split()
    connection = http.client.HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    try:
        connection.sock.settimeout(TIMEOUT_S)
        connection.sock.connect("admin.sock")
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


class Schemas:
    """Flattens the schemas of an OpenAPI document, so that their Rust names do not matter."""

    def __init__(self, document: dict[str, Any], surface: Surface) -> None:
        self.named = document["components"]["schemas"]
        self.surface = surface

    def add(self, entry: str, schema: dict[str, Any], parents: tuple[str, ...] = ()) -> None:
        if name := schema.get("$ref", "").rpartition("/")[2]:
            if name in parents:
                add(self.surface, entry, "object")
            else:
                self.add(entry, self.named[name], (*parents, name))
            return
        parts = [part for key in ("oneOf", "anyOf", "allOf") for part in schema.get(key, [])]
        for part in parts:
            self.add(entry, part, parents)
        if not parts:
            kind = schema.get("type", "any")
            add(self.surface, entry, kind if isinstance(kind, str) else "|".join(kind))
        for value in schema.get("enum", []):
            self.surface[f"enum {entry} {value}"] = "present"
        if isinstance(schema.get("items"), dict):
            self.add(f"{entry}[]", schema["items"], parents)
        for index, item in enumerate(schema.get("prefixItems", [])):
            self.add(f"{entry}[{index}]", item, parents)
        if isinstance(schema.get("additionalProperties"), dict):
            self.add(f"{entry}.*", schema["additionalProperties"], parents)
        self.add_properties(entry, schema, parents)

    def add_properties(self, entry: str, schema: dict[str, Any], parents: tuple[str, ...]) -> None:
        required = schema.get("required", [])
        for name, field in schema.get("properties", {}).items():
            self.add(f"{entry}.{name}", field, parents)
            if name not in required:
                add(self.surface, f"{entry}.{name}", "absent")
        if entry.startswith("parameter ") and "properties" in schema:
            name = entry.removeprefix("parameter ")
            add(self.surface, f"required {name}", "|".join(required) or "none")

    def add_operation(self, route: str, operation: dict[str, Any]) -> None:
        parameters = operation.get("parameters", [])
        for parameter in parameters:
            self.add(f"parameter {route} ?{parameter['name']}", parameter["schema"])
        required = [it["name"] for it in parameters if it.get("required")]
        add(self.surface, f"required {route}", "|".join(required) or "none")
        for content in operation.get("requestBody", {}).get("content", {}).values():
            self.add(f"parameter {route} $", content["schema"])
        for status, response in operation["responses"].items():
            for content in response.get("content", {}).values():
                self.add(f"json {route} {status} $", content["schema"])


def collect() -> Surface:
    """Requests every route of the running agent. It is drained and undrained on the way."""
    surface: Surface = {}
    document = json.loads(request("GET /openapi.json")[1])
    schemas = Schemas(document, surface)
    routes = list(UNDOCUMENTED)
    for path, operations in sorted(document["paths"].items()):
        for method, operation in operations.items():
            routes.append(f"{method.upper()} {path}")
            schemas.add_operation(routes[-1], operation)
    for route in routes:
        # A route that needs a parameter answers 400, which still proves that it exists.
        if (status := request(route)[0]) not in (404, 405):
            surface[f"route {route}"] = str(status)
    add_fields(surface, "json API error $", json.loads(request("GET /v1/why")[1]))
    return surface
