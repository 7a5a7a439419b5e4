"""The presets. Each module draws scenarios, and reports their readings."""
