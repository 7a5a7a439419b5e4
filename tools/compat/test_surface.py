"""The comparison rule and the parsers. agent/tests/agent/compat.rs tests the whole gate."""

import unittest

import c_library
import metrics
from admin_api import Schemas
from surface import Surface, add_fields, breaks, parse, render


def of_json(value: object) -> Surface:
    surface: Surface = {}
    add_fields(surface, "json $", value)
    return surface


def of_schema(entry: str, properties: dict, required: list[str]) -> Surface:
    surface: Surface = {}
    named = {"Body": {"type": "object", "properties": properties, "required": required}}
    schemas = Schemas({"components": {"schemas": named}}, surface)
    schemas.add(entry, {"$ref": "#/components/schemas/Body"})
    return surface


class BreakingChanges(unittest.TestCase):
    def assert_breaks(self, released: Surface, current: Surface, *expected: str) -> None:
        self.assertEqual(tuple(breaks(released, current)), expected)

    def test_a_json_field_may_be_added_but_not_removed_or_retyped(self):
        released = of_json({"a": [{"b": 1}]})
        self.assert_breaks(released, of_json({"a": [{"b": 2, "c": ""}], "d": 1}))
        self.assert_breaks(released, of_json({"a": [{}]}), "removed: json $.a[].b")
        for value, kind in (("1", "string"), (1.0, "number"), (True, "boolean"), (None, "null")):
            message = f"changed: json $.a[].b: was integer, is {kind}"
            self.assert_breaks(released, of_json({"a": [{"b": value}]}), message)

    def test_a_field_that_was_null_must_stay(self):
        self.assert_breaks(of_json({"a": None}), of_json({"a": 1}))
        self.assert_breaks(of_json({"a": None}), of_json({}), "removed: json $.a")

    def test_a_response_field_may_not_become_optional(self):
        fields = {"a": {"type": "string"}}
        required, optional = of_schema("json $", fields, ["a"]), of_schema("json $", fields, [])
        self.assert_breaks(optional, required)
        self.assert_breaks(required, optional, "changed: json $.a: was string, is absent|string")

    def test_a_request_may_not_need_another_field(self):
        fields = {"a": {"type": "string"}}
        released = of_schema("parameter $", {}, [])
        self.assert_breaks(released, of_schema("parameter $", fields, []))
        message = "changed: required $: was none, is a"
        self.assert_breaks(released, of_schema("parameter $", fields, ["a"]), message)

    def test_a_configuration_key_may_accept_more_types(self):
        narrow, wide = {"config a": "string"}, {"config a": "array|string"}
        self.assert_breaks(narrow, wide)
        self.assert_breaks(wide, narrow, "changed: config a: was array|string, is string")

    def test_a_metric_keeps_its_type_and_labels(self):
        page = '# TYPE up gauge\nup{origin="a",verdict="down"} 1\n'
        released = metrics.parse(page)
        self.assert_breaks(released, metrics.parse(page.replace('"a"', '"b",zone="c"')))
        for old, new, message in [
            ("gauge", "counter", "changed: metric up: was gauge, is counter"),
            ("origin=", "name=", "removed: label up origin"),
            ("down", "failed", "removed: label up verdict=down"),
        ]:
            self.assert_breaks(released, metrics.parse(page.replace(old, new)), message)

    def test_c_declarations_keep_their_types(self):
        header = (
            "#define WATCHFIRE_UP 1 /* comment */\n"
            "typedef struct watchfire_name {\n    size_t length;\n} watchfire_name;\n"
            "int watchfire_get(const char *path,\n    uint32_t now);\n"
        )
        released = c_library.declarations(header)
        self.assert_breaks(released, c_library.declarations(header.replace("path", "file")))
        for old, new, entry in [
            ("UP 1", "UP 2", "c-constant WATCHFIRE_UP"),
            ("length;", "length; int more;", "c-struct watchfire_name"),
            ("uint32_t", "uint64_t", "c-function watchfire_get"),
        ]:
            (found,) = breaks(released, c_library.declarations(header.replace(old, new)))
            self.assertTrue(found.startswith(f"changed: {entry}:"), found)

    def test_a_damaged_snapshot_is_an_error(self):
        surface = {"flag run -c": "value"}
        self.assertEqual(parse("# comment\n" + render(surface)), surface)
        with self.assertRaisesRegex(ValueError, "line 2"):
            parse("a -> b\n<<<<<<< HEAD\n")
