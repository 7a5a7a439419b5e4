"""Benchmarks of the CPU time, the memory and the delay that an integration adds."""
