"""Finds, installs and configures etcd."""
