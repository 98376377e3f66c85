"""Applies etcd's own repair procedures to a pool's nodes, and checks that the pool keeps one history."""
