"""Reports violations of Azure Policy assignments."""
