"""One class per proxy, which builds its module, starts, reloads, queries and stops it. The caller writes its configuration."""
