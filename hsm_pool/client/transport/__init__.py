"""Sends calls: channels, streams, tokens, queues, retries and hedging."""
