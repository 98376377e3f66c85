"""Azure Policy: enforcement, presets and reports."""
