"""The self-test that a firmware image must pass before it first serves.

A signature shows who built an image, not that it works. Like a FIPS 140-3 module, a new image therefore tests
each algorithm and stored format before it uses it. The tests use throwaway keys, never the pool's.
"""
