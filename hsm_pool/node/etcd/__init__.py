"""Finds, installs and configures etcd, and reads its files."""
