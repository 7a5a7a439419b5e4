"""That a name with two meanings can be found."""

import unittest

from names import homonyms


class Names(unittest.TestCase):
    def test_two_types_of_one_name(self):
        files = [("a", "pub struct Step;"), ("b", "pub(super) enum Step {}")]
        self.assertEqual(homonyms(files), {"Step": ["a", "b"]})

    def test_what_stays_in_its_file_or_means_the_same_is_none(self):
        files = [("a", "pub struct Step;\npub struct Spec;"), ("b", "struct Step;\npub struct Spec;")]
        self.assertEqual(homonyms(files), {})
