"""Event Grid for vaults: subscriptions, and the delivery of their events to webhooks (events.md).

================  ===================================================================================
routes            The resource types: event subscriptions and system topics.
subscriptions     Validates a subscription's properties, and applies its filter.
advanced_filters  Validates and evaluates the conditions on an event's fields.
protocol          The requests that a webhook receives: the handshake and the two event schemas.
webhooks          Decides which addresses may receive a request, and sends it.
queues            One subscription's pending events and retry schedule. It performs no I/O.
queue_store       Saves the queues and the position in the feed.
delivery          The threads that read the pool's events and call the webhooks.
================  ===================================================================================
"""
