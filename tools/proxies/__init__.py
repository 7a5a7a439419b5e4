"""Tests and benchmarks with real proxies. `run.py` is the entry point."""
