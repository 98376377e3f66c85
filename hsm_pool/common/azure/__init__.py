"""Shared code that only the simulation of Azure needs: its ids, hosts, policies, feeds and regions."""
