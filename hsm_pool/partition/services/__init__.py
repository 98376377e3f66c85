"""The partition's operations, each implemented once and independent of any transport.

The gRPC and REST APIs translate their requests into these calls. Start with
:mod:`~hsm_pool.partition.services.pipeline.operations`, the table of all calls. Then read
:mod:`~hsm_pool.partition.services.pipeline.pipeline`, the steps that every call goes through, and the module
for the operation that you need, such as :mod:`~hsm_pool.partition.services.keys.keys`.
"""
