"""The tests of the integrations. No test module imports another."""
