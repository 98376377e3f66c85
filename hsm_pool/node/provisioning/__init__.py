"""Creates and updates a pool's data directory: settings, certificates and ports."""
