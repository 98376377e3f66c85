"""The cloud client returns a whole list or an error."""

import pytest

from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.cloud.client import CloudClient


class Pages(CloudClient):
    def __init__(self, count):
        self.remaining = count

    def call(self, *_, **__):
        self.remaining -= 1
        return {"value": [{}], "nextLink": "/items?next" if self.remaining else None}


def test_a_list_beyond_the_page_limit_is_not_truncated():
    assert len(list(Pages(2_000).items("/items"))) == 2_000
    with pytest.raises(CloudError):
        list(Pages(2_001).items("/items"))
