"""The files in deploy/, run by systemd, Prometheus and Kubernetes."""
