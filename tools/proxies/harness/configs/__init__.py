"""The configuration that each proxy gets for a site."""
