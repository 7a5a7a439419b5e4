"""Plays the common situations with each binding, except for that of `pingora_binding`."""

import unittest

from proxies.fixtures import bindings
from proxies.tests.binding_situations import Situations


class Module(Situations, unittest.TestCase):
    binding = staticmethod(bindings.run_module)
    # Like nginx alone, the module tries each server once, even if its connection was stale.
    stale_statuses = frozenset({200, 502})
    # nginx takes 103 for the final status before version 1.29.
    sees_past_interim_responses = False


class Lua(Situations, unittest.TestCase):
    binding = staticmethod(bindings.run_lua)
    sees_past_interim_responses = False


class C(Situations, unittest.TestCase):
    binding = staticmethod(bindings.run_c)


class Hyper(Situations, unittest.TestCase):
    binding = staticmethod(bindings.run_hyper)
