"""Plays the common situations with Pingora. Only `.ci/run full` builds its example, and runs this module by name."""

import unittest

from proxies.fixtures import bindings
from proxies.tests.binding_situations import Situations


class Pingora(Situations, unittest.TestCase):
    binding = staticmethod(bindings.run_pingora)
