"""Plays a scenario with Watchfire and with the proxy alone, and judges the result."""
