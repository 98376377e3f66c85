"""A pool inside the test process, for tests of API behavior.

The fixture ``api_pool`` (one per module) is an active :class:`~tests.support.in_process.pool.InProcessPool`;
``make_api_pool`` creates further ones. The three partitions run the real services, replication, audit log,
and gRPC and REST listeners. The store is in memory and the clock can be moved. There is no etcd,
supervisor, node agent, fabric controller or sandbox, so tests of those need the fixture ``pool``.

It has the client side of :class:`tests.support.running_pool.RunningPool`::

    with api_pool.client() as client: ...                # the Python client, over gRPC
    RestClient(api_pool, name="development")             # REST; use VaultClient for a vault
    mhsm("key", "list", "--data-dir", str(api_pool.directory))
    api_pool.clock.advance(days=91)                      # pool time: expiry, rotation, purge
    api_pool.servers[0].services, api_pool.servers[0].partition
    before = api_pool.records()                          # compare to show that nothing changed
"""
