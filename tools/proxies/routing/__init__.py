"""The routing record: small situations that are played side by side, and their committed results."""
